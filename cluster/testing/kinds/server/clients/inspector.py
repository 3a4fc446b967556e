"""The test of a real server through a user's client."""

from functools import cached_property
from typing import override

from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.supervisor.control import Control
from cluster.emulator.supervisor.protocol import ReportClients
from cluster.kinds.server.clients.program import client_of
from cluster.testing.chaos.play.clients import Transport
from cluster.testing.chaos.play.player import Player
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.kinds.server.clients.judges import THE_CLIENT
from cluster.testing.kinds.server.clients.transport import ClientTransport
from cluster.testing.kinds.server.inspector import ServerInspector


class ClientInspector(ServerInspector):
    """See `Inspector`."""

    _transport: ClientTransport | None = None

    @override
    def connect(self) -> Transport:
        """See `Inspector`."""
        client = client_of(self.cluster.run_dir)
        assert client is not None
        self._transport = ClientTransport(self.cluster, client, self.evidence.scenario.workload)
        self.resources.callback(self._report, self._transport)
        self.resources.enter_context(self._transport).set_up()
        return self._transport

    @override
    def player(self) -> Player:
        """See `Inspector`. Faults would prove nothing about a server that the client cannot write to."""
        player = super().player()
        if self._transport is not None and self.clients is not None and not self.clients.writes:
            self._transport.note_no_success()
            if self.evidence.model == "bank":
                self._transport.problem += (
                    "\n  `setup` must create two accounts or more, with money"
                )
        return player

    @override
    def see(self, cluster: LocalCluster, frame: ClusterFrame) -> None:
        """See `Inspector`. The supervisor puts the figures of the clients into its frames."""
        super().see(cluster, frame)
        if self.clients is not None:
            self._control.request(ReportClients(self.clients.figures()))

    @cached_property
    def _control(self) -> Control:
        """Only the watching thread uses it."""
        return self.resources.enter_context(Control(self.cluster.run_dir))

    def _report(self, transport: ClientTransport) -> None:
        self.evidence.notes += transport.notes()
        if transport.problem:
            self.evidence.found.insert(
                0, Finding(THE_CLIENT, Verdict.UNKNOWN, transport.problem, topic=Topic.CLIENT)
            )
