"""The supervisor keeps one switch running beside the hosts, and gives it orders without waiting."""

import contextlib
import os
import socket
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final, override

import zmq

from cluster.common.exits import UnfitEnvironmentError
from cluster.emulator.faults.fault import SWITCH_ENDED
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.environment import module_environment
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.children.sidecars import RESTART_S
from cluster.emulator.supervisor.events import EventLog
from cluster.external.switch.counts import Counts, create_counts
from cluster.external.switch.entry import ORDER_BYTES, SOCKET_FILE
from cluster.external.switch.names import write_hosts
from cluster.kinds.server.supervision import ServerSupervision
from wal.common.installation import PREFIX

_BACKLOG: Final = 128


class SwitchSupervision(ServerSupervision):
    """See `Supervision`. The supervisor owns the listening socket, so a host may start before the switch."""

    def __init__(
        self,
        spec: ClusterSpec,
        run_dir: Path,
        processes: Mapping[int, NodeProcess],
        events: EventLog,
    ) -> None:
        super().__init__(spec, run_dir, processes, events)
        create_counts(run_dir)
        write_hosts(run_dir, spec.data_dir, processes)
        self.counts = Counts(run_dir)
        self._listener = socket.socket(socket.AF_UNIX)
        self._orders: socket.socket | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._given = self._obeyed = 0
        self._start_at_s = 0.0

    @override
    def open(self) -> None:
        """See `Supervision`."""
        path = self._run_dir / SOCKET_FILE
        try:
            path.unlink(missing_ok=True)
            self._listener.bind(str(path))
            self._listener.listen(_BACKLOG)
            self._start()
        except OSError as error:
            raise UnfitEnvironmentError(f"the packet switch cannot start: {error}") from None

    @override
    def follow_network(self, spec: ClusterSpec) -> None:
        """See `Supervision`."""
        super().follow_network(spec)
        self.order("rules")

    @override
    def unmetered_traffic(self) -> str:
        """See `Supervision`."""
        return "for clients on 127.0.0.1, the emulated network leaves out TCP's handshake, slow start and acknowledgements"

    def _start(self) -> None:
        self._start_at_s = time.monotonic() + RESTART_S
        ours, theirs = socket.socketpair()
        with theirs, contextlib.ExitStack() as undo:
            undo.enter_context(ours).setblocking(False)
            kept = theirs.fileno(), self._listener.fileno()
            words = self._run_dir, os.getpid(), *kept, "".join(self._spec.apis), *self._processes
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", f"{PREFIX}cluster.external.switch", *map(str, words)],
                stdin=subprocess.DEVNULL,
                cwd="/",
                env=module_environment(),
                pass_fds=kept,
                process_group=0,
            )
            undo.pop_all()
        self._orders = ours

    def order(self, text: str) -> int:
        """Give the switch an order of `cluster.external.switch.main`. Return its number, for `has_obeyed`."""
        if self._orders is not None:
            with contextlib.suppress(OSError):  # it has ended, or is frozen with hundreds of orders
                self._orders.send(text.encode().ljust(ORDER_BYTES))
                self._given += 1
        return self._given

    def has_obeyed(self, order: int) -> bool:
        """Tell whether an order holds. A new switch reads the rules by itself."""
        return self._obeyed >= order

    @property
    @override
    def descriptors(self) -> dict[int, zmq.PollEvent]:
        """See `Supervision`."""
        return {} if self._orders is None else {self._orders.fileno(): zmq.POLLIN}

    @override
    def step(self) -> None:
        """See `Supervision`."""
        if self._orders is None:
            if time.monotonic() >= self._start_at_s:
                with contextlib.suppress(OSError):  # the hosts say that they find no switch
                    self._start()
            return
        try:
            with contextlib.suppress(ConnectionError):  # it has ended, and left orders unread
                while self._orders.recv(1):
                    self._obeyed += 1
        except BlockingIOError:
            return
        self._end()
        self._events.add(
            SWITCH_ENDED,
            "the packet switch has ended, and all nodes with it",
            cause="system",
            effect="start them on a new one: raftdeck node start all",
        )

    def _end(self) -> None:
        if self._process is not None and self._orders is not None:
            self._process.kill()
            self._process.wait()
            self._orders.close()
        self._process, self._orders, self._obeyed = None, None, self._given

    @override
    def close(self) -> None:
        """See `Supervision`."""
        self._end()
        self._listener.close()
