"""The checks of raftdeck's own nodes that need the cluster: recovery, equal replicas, and intact logs."""

import contextlib
from collections.abc import Hashable
from typing import ClassVar, Final, override

from cluster.client.api import Client
from cluster.client.etcd import TIMEOUT_S, Gateway
from cluster.client.store import Store
from cluster.client.types import FOLLOWER, ClientError, Range
from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster, node_error
from cluster.emulator.spec import require_kafka_client
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.tables import headline, obstacles
from cluster.emulator.supervisor.control import MessageFeed
from cluster.testing.chaos.play.clients import Transport
from cluster.testing.chaos.play.inspector import RECOVERY_S, Inspector
from cluster.testing.chaos.play.player import heal_all
from cluster.testing.check.finding import Finding, Verdict, worst
from cluster.testing.check.fsck import check_directory
from cluster.testing.check.replicas import Replica, check_replicas
from cluster.testing.kinds.built_in.lost_records import count_lost
from cluster.testing.kinds.built_in.replicas import read_replica
from cluster.testing.kinds.built_in.transport import StoreTransport
from node.engines.proofs import SignedHead
from node.kv.model import ReadProof

SLOW_FACTOR: Final = 8
"""Clients of a slow cluster wait so many times as long. A read takes up to 2 s there, and a first write 5 s."""
_COMPARISONS_MAX: Final = 3
"""A write spoils a comparison. The cluster writes by itself when a lease, a group's member or a transaction expires."""


def await_all(cluster: LocalCluster, timeout_s: float = RECOVERY_S) -> None:
    """Wait until every node is healthy, and has applied all that is committed now. Raises `CommandError`."""
    first = cluster.frame()
    goals = {
        group: max((s.commit for part in first.nodes if (s := part.group(group))), default=0)
        for group in range(first.groups)
    }

    def have_caught_up(frame: ClusterFrame) -> bool:
        for part in frame.nodes:
            if part.process.state is ProcessState.CRASHED:
                raise node_error(part, names=frame.names)
        return len(frame.healthy()) == len(frame.nodes) and all(
            (state := part.group(group)) is not None and state.applied >= goal
            for part in frame.nodes
            for group, goal in goals.items()
        )

    cluster.wait_for(have_caught_up, timeout_s, "not all nodes have caught up")


class BuiltInInspector(Inspector):
    """raftdeck can read the state and the files of its own nodes, so it compares them."""

    recovery_s: ClassVar[float] = RECOVERY_S

    @override
    def connect(self) -> Transport:
        """See `Inspector`."""
        api = self.evidence.scenario.workload.api
        if api == "kafka":
            require_kafka_client("a workload with Kafka's API")
            from cluster.testing.chaos.play.kafka_client import KafkaTransport

            return KafkaTransport(self.cluster)
        factor, gateway = SLOW_FACTOR if self.cluster.spec.slow else 1, None
        if api == "etcd":
            addresses = self.cluster.etcd_endpoints().values()
            ports = [int(address.rpartition(":")[2]) for address in addresses]
            timeout_s = factor * TIMEOUT_S + 3 * self.evidence.scenario.answer_s
            gateway = Gateway(
                ports,
                takes_turns=True,
                timeout_s=timeout_s,
                expensive_percent=self.evidence.scenario.workload.expensive_percent,
            )
        return StoreTransport(self.cluster, factor, gateway)

    @override
    def begin(self) -> None:
        """Count the lost records at the end, also of a test that fails, perhaps because of them."""
        self.resources.callback(self._count_lost)

    def _count_lost(self) -> None:
        with contextlib.suppress(CommandError, FileNotFoundError):  # the cluster is gone
            if found := count_lost(self.cluster, self.evidence.began_unix_ms):
                self.evidence.found.append(found)

    @override
    def listen(self, feed: MessageFeed) -> None:
        """Keep the messages that are recorded anyway. Asking for appends would change the run's timing."""
        since_ms = self.evidence.began_unix_ms - self.prelude_ms
        records = feed.take(watch=False)
        self.evidence.take_messages([one for one in records if one.unix_ms >= since_ms])

    @override
    def recover(self) -> str:
        """See `Inspector`. The workload goes on meanwhile."""
        began = self.now()
        heal_all(self.cluster)  # another check asks why a node was down
        await_all(self.cluster, self.recovery_s)
        if self.clients is not None and self.cluster.spec.kafka:
            self.cluster.wait_ready(self.recovery_s)  # the last requests need the brokers
        return f"all nodes had caught up after the faults; the run waited {self.now() - began:.1f} s for that"

    @override
    def explain(self, error: CommandError) -> list[str]:
        """See `Inspector`."""
        frame = self.cluster.frame()
        return [headline(frame), *obstacles(frame)]

    @override
    def check(self, recovery: Verdict) -> None:
        """See `Inspector`."""
        found = self.evidence.found
        if recovery is Verdict.PASS and len(self.cluster.frame().nodes) > 1:
            found.append(self._compare_replicas())
            if (self.cluster.spec.engine, self.cluster.spec.groups) == ("ledger", 1):
                found.append(self._compare_ledgers())
        try:
            logs = self._check_logs()
        except OSError as error:  # a node may still write a lot
            logs = [Finding("reading", Verdict.UNKNOWN, str(error))]
        wrong = [f"{one.judge}: {one.reason}" for one in logs if one.verdict is not Verdict.PASS]
        compared = "they were not compared" if self.cluster.spec.on else "they match each other"
        reason = wrong[0] if wrong else f"every log is intact, and {compared}"
        found.append(Finding("logs on disk", worst(logs), reason, wrong[1:]))

    def _check_logs(self) -> list[Finding]:
        if not self.cluster.spec.on:
            return check_directory(self.cluster.spec.data_dir)
        from cluster.testing.kinds.built_in.hosted_logs import check_logs

        return check_logs(self.cluster.spec, [part.node for part in self.cluster.frame().nodes])

    def _compare_replicas(self) -> Finding:
        """Compare all keys. If another program still writes, compare those of the workload."""
        try:
            with Client(self.cluster.endpoints(), RECOVERY_S) as client:
                for _ in range(_COMPARISONS_MAX):
                    revision = _revision(client)
                    finding = self._compare(client, b"", revision)
                    if finding.verdict is Verdict.PASS or revision == _revision(client):
                        return finding
                if self.clients is not None:
                    return self._compare(client, self.clients.prefix, _revision(client))
                problem = "a client is still writing; stop it before the end"
        except ClientError as error:
            problem = str(error)
        return Finding("replica equality", Verdict.UNKNOWN, problem)

    def _compare_ledgers(self) -> Finding:
        """Let each node prove that its ledger continues that of the node before."""
        head: SignedHead | None = None
        with Client(self.cluster.endpoints(), RECOVERY_S) as client:
            for node in self.cluster.endpoints().nodes:
                try:
                    proof = (
                        Store(client, None, FOLLOWER, node)
                        .do(ReadProof(b"", head.size if head else 0))
                        .proof
                    )
                except ClientError as error:
                    return Finding("ledger equality", Verdict.UNKNOWN, str(error))
                assert proof is not None
                if flaw := proof.flaw(head):
                    return Finding(
                        "ledger equality", Verdict.FAIL, f"{self.evidence.names(node)}: {flaw}"
                    )
                head = proof.head
        return Finding("ledger equality", Verdict.PASS, "all nodes have proven the same entries")

    def _compare(self, client: Client, prefix: bytes, revision: int) -> Finding:
        replicas = []
        for node in self.cluster.endpoints().nodes:
            items: dict[Hashable, Hashable] = dict(read_replica(client, node, prefix, FOLLOWER))
            replicas.append(Replica(self.evidence.names(node), revision, items))
        return check_replicas(replicas)


def _revision(client: Client) -> int:
    return sum(client.range(Range(limit=1)).revisions)
