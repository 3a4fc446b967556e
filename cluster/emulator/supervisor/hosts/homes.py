"""The supervisor's side of nodes that run on the hosts of Ray.

Theory of operation. The supervisor stays on the user's machine, and must never block. So each node has a
thread here. It takes orders from a queue, calls the node's keeper (`cluster.emulator.supervisor.hosts.keeper`), and stores the
report. The supervisor reads only what is stored. Writes and statuses do not pass through Ray.

A silent keeper says nothing about its node, which may still serve a majority. So the thread waits, and orders
stay queued. The node counts as crashed only when Ray reports the keeper dead, after `SILENT_S`, or when somebody
waits for a kill. Unless the node was told to end, the thread then tries to open a new keeper on the same host, and
the supervisor starts the node again. While the old process still runs there, the lock of its log keeps a second
one out.

Each host has its own monotonic clock. The thread estimates the difference as NTP does: from the call with
the shortest round trip among the last ones.
"""

import contextlib
import os
import signal
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import wait
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any, Final

from cluster.common.exits import UnfitEnvironmentError
from cluster.emulator.spec import HOSTS_FILE, KEEPERS_S, ClusterSpec
from cluster.emulator.supervisor.children.nodelog import NodeLog
from cluster.emulator.supervisor.children.process_backend import Usage
from cluster.emulator.supervisor.hosts.code import code_digest
from cluster.emulator.supervisor.hosts.connection import (
    WATCH_S,
    connect,
    hosts_of,
    in_thread,
    last_line,
    on_host,
    within,
)
from cluster.emulator.supervisor.hosts.keeper import Keeper, Order
from cluster.emulator.supervisor.hosts.placement import (
    TASK_S,
    Placement,
    owner_of,
    remove_from_hosts,
)
from node.config import NodeConfig
from node.console import say
from node.exits import NodeExit
from node.faults.rules import Rule
from node.identity import write_atomically
from node.transport.tcp import Addresses, make_key

LOOK_S: Final = 0.1
HURRY_S: Final = 0.01
HURRY_STEPS: Final = 5
"""A thread asks its keeper ten times a second, and more often just after an order."""
ANSWER_S: Final = 8.0
"""How long a kill or a fault waits for a silent keeper. That is less than an operation waits for a kill."""
SUSPECT_S: Final = 3.0
"""A host whose keepers are silent for this time gets no new node."""
SILENT_S: Final = 50.0
"""A keeper that is silent for this time is lost. Without its head Ray never says so, and ends it after 60 s."""
RETRY_S: Final = 3.0
"""The pause between attempts to reach a lost host."""
CLOCK_SAMPLES: Final = 100


class Hosts:
    """The hosts of one cluster. `home`, `returned` and `close` are for the supervisor's main thread."""

    def __init__(self, spec: ClusterSpec, run_dir: Path) -> None:
        """Connect to Ray. Raises `CommandError`, OSError."""
        self.ray = connect(spec.on)
        self.run_dir = run_dir
        self._spec = spec
        self._placement = Placement.read(spec.data_dir)
        for node in spec.node_ids:
            if node not in self._placement.hosts and spec.node_dir(node).exists():
                raise UnfitEnvironmentError(
                    f"{spec.data_dir / HOSTS_FILE} does not say on which host n{node} has run;"
                    " restore the newest copy of this file, because on another host the node"
                    " would start without its data",
                )
        self._lock = threading.Lock()
        self.rules: Sequence[Rule] = ()
        """Those of the standing faults. The main thread replaces them, and never changes them."""
        self._homes: dict[int, RemoteHome] = {}
        self._alive = hosts_of(self.ray)
        if not self._alive:
            raise UnfitEnvironmentError(
                "Ray has no host with CPUs; add one: ray start --address HEAD:6379"
            )
        self.addresses = Addresses(spec.tcp_port, make_key(spec.data_dir), {})
        self._closing = threading.Event()
        threading.Thread(target=self._watch, name="hosts", daemon=True).start()

    def home(self, spec: ClusterSpec, node: int) -> RemoteHome:
        """Return the home of a node. A new node gets a host."""
        with self._lock:
            placement = self._placement
            if node not in placement.hosts:
                # Ray needs up to half a minute to call a host dead. Our keepers have noticed it before.
                homes = self._homes.values()
                lost = {home.host for home in homes if home.is_suspect}
                lost -= {home.host for home in homes if home.pid and not home.is_suspect}
                hosts = [host for host in self._alive if host not in lost] or self._alive
                staying = list(spec.wanted_voters)
                placement.hosts[node] = placement.emptiest(hosts, staying)
                with contextlib.suppress(OSError):  # `open_keeper` tries again, and reports it
                    placement.write(spec.data_dir)
            known = {
                each: placement.hosts[each] for each in spec.node_ids if each in placement.hosts
            }
        self.addresses = Addresses(spec.tcp_port, self.addresses.secret, known)
        try:
            self.addresses.write(self.run_dir)
        except OSError as error:  # this must not end the other nodes
            say(f"nobody can reach n{node}: {error}")
        self._homes = {each: home for each, home in self._homes.items() if each in known}
        self._homes[node] = RemoteHome(self, spec.node_config(node, self.run_dir), known[node])
        return self._homes[node]

    def returned(self) -> list[int]:
        """Return the nodes that were lost with their host, and can start again. SIGCHLD announces them."""
        return [node for node, home in self._homes.items() if home.is_back and not home.has_process]

    def require(self, host: str) -> None:
        """Raise ConnectionError unless Ray has this host."""
        if host not in self._alive:
            raise ConnectionError("Ray does not have this host")

    def open_keeper(self, config: NodeConfig, host: str) -> Any:
        """Return a new keeper on a host. For the threads of the homes. Raises Ray's errors, OSError."""
        self.require(host)
        has_run = config.node in self._placement.have_run

        def opened() -> Any:
            new = self.ray.remote(Keeper).options(max_task_retries=-1, **on_host(host)).remote()
            self.ray.get(new.check_code.remote(code_digest()), timeout=KEEPERS_S)
            self.ray.get(
                new.open.remote(config, owner_of(self._spec), has_run=has_run), timeout=KEEPERS_S
            )
            return new

        try:
            keeper = opened()
        except self.ray.exceptions.RayActorError:
            # After a quick restart of a host, Ray may first try its dead raylet.
            if host not in hosts_of(self.ray):
                raise
            keeper = opened()
        with self._lock:  # before the first start, so that a node never begins twice
            if not has_run:
                have_run = self._placement.have_run | {config.node}
                Placement(self._placement.hosts, have_run).write(self._spec.data_dir)
                self._placement.have_run = have_run
        return keeper

    def close(self) -> None:
        """End the keepers. The nodes have ended."""
        self._closing.set()
        for home in self._homes.values():
            home.leave()
        deadline = time.monotonic() + ANSWER_S
        for home in self._homes.values():
            home.thread.join(max(0, deadline - time.monotonic()))
        if self._spec.is_scratch:
            try:
                for host in within(TASK_S, lambda: remove_from_hosts(self._spec))[1]:
                    say(
                        f"the data on {host} stays: Ray does not have this host now, or a node still runs there"
                    )
            except Exception as error:  # Ray raises many kinds
                say(f"the data on the hosts stays: {error}")

    def _watch(self) -> None:
        """Know the hosts for new nodes, so that the main thread need not ask Ray."""
        while not self._closing.wait(WATCH_S):
            with contextlib.suppress(Exception):  # Ray is lost; the keepers' threads report that
                alive = hosts_of(self.ray) or self._alive
                joined = set(alive) - set(self._alive)
                for home in list(self._homes.values()):
                    # The thread of a node that has left no longer probes its host.
                    if home.host in joined and home.has_left:
                        home.is_lost = False
                self._alive = alive


class RemoteHome:
    """A `ProcessBackend` on another host. Its output is appended to the usual `node.log`."""

    def __init__(self, hosts: Hosts, config: NodeConfig, host: str) -> None:
        self.log = NodeLog(config.data_dir / "node.log")
        self.host: str | None = host
        self.pid: int | None = None
        self.has_process = False
        self.clock_ahead_ns = 0
        self.is_lost = False
        self.is_back = False
        """Whether the node was lost, and waits for the supervisor to start it."""
        self._shall_run = False
        self._silent_s = 0.0
        self._numbers = count(1)
        self._hosts, self._config = hosts, config
        self._settings: Mapping[str, Any] = {}
        self._config_path = config.run_dir / f"n{config.node}.json"
        self._changed = threading.Condition()
        self._orders: list[Order] = []
        self._usage = Usage(False, None, None)
        self._ended: int | None = None
        self.has_left = False
        self._keeper: Any = None
        self._shared: object = None
        """The addresses and rules that the host has."""
        self._clocks: deque[tuple[int, int]] = deque(maxlen=CLOCK_SAMPLES)
        self.thread = threading.Thread(target=self._work, name=f"n{config.node}", daemon=True)
        self.thread.start()

    # --- the main thread ----------------------------------------------------------------

    @property
    def is_suspect(self) -> bool:
        """Whether the host is lost, or slow to answer."""
        return self.is_lost or self._silent_s > SUSPECT_S

    def configure(self, settings: Mapping[str, Any]) -> None:
        """See `ProcessBackend`."""
        self._config = replace(self._config, **settings)
        self._settings = settings

    def spawn(self) -> None:
        """See `ProcessBackend`. If the host cannot start it, the process ends at once, with the reason."""
        self._shall_run, self.is_back = True, False
        write_atomically(self._config_path, self._config.to_json())
        self._config.data_dir.mkdir(exist_ok=True, mode=0o700)
        os.close(self.log.open())
        with self._changed:
            self.has_process, self._usage = True, Usage(False, None, None)
            self._order("configure", self._settings)
            self._order("spawn")

    def signal(self, number: signal.Signals) -> None:
        """See `ProcessBackend`."""
        if number in (signal.SIGTERM, signal.SIGKILL):
            self._shall_run = self.is_back = False
        self._order("signal", number)

    def limit(self, kind: int, soft: int | None) -> None:
        """See `ProcessBackend`."""
        self._order("limit", kind, soft)

    def usage(self) -> Usage | None:
        """See `ProcessBackend`. None also while the host has not carried out all orders."""
        with self._changed:
            return None if self._orders else self._usage

    def reap(self) -> int | None:
        """See `ProcessBackend`."""
        with self._changed:
            code, self._ended = self._ended, None
            if code is not None:
                self.pid, self.has_process = None, False
            return code

    def share_rules(self, rules: Sequence[Rule]) -> bool:
        """See `ProcessBackend`. A host without a process, or whose keeper is missing or silent, gets them later."""
        self._hosts.rules = rules
        with self._changed:
            if self._shared != self._files():
                self._changed.notify()
            is_away = self._keeper is None or self._silent_s > ANSWER_S
            return not self._is_alive or is_away or self._shared == self._files()

    def leave(self) -> None:
        """See `ProcessBackend`."""
        self._config_path.unlink(missing_ok=True)
        self.log.close()
        with self._changed:
            self.has_left = True
            self._shall_run = self.is_back = False
            self._changed.notify()

    @property
    def _is_alive(self) -> bool:
        return self.has_process and self._ended is None

    def _order(self, *order: Any) -> None:
        with self._changed:
            if self._is_alive:
                self._orders.append(order)
                self._changed.notify()

    def _files(self) -> tuple[Addresses, Sequence[Rule]]:
        return self._hosts.addresses, self._hosts.rules

    # --- the thread ---------------------------------------------------------------------

    def _work(self) -> None:
        hurry = 0
        while True:
            with self._changed:
                if not self._orders and not self.has_left:
                    idle_s, busy_s = RETRY_S if self.is_lost else None, HURRY_S if hurry else LOOK_S
                    self._changed.wait(busy_s if self._is_alive else idle_s)
                if self.has_left:
                    break
                is_alive, orders = self._is_alive, list(self._orders)
            if not is_alive:
                if self.is_lost:
                    self._try_to_return()
                continue
            hurry = HURRY_STEPS if orders else max(0, hurry - 1)
            try:
                self._step(orders)
            except Exception as error:  # Ray raises many kinds
                self._lose(error)
        with contextlib.suppress(Exception):  # it is lost
            self._hosts.ray.get(self._keeper.close.remote(), timeout=ANSWER_S)
        self._keeper = None  # without a handle, Ray ends it

    def _try_to_return(self) -> None:
        try:
            self._open()
        except Exception as error:  # Ray raises many kinds
            self._drop_keeper()
            if not self._is_refusal(error):  # the next start reports a refusal to the user
                return
        with self._changed:
            self.is_lost, self.is_back = False, self._shall_run and not self._is_alive
        _wake_supervisor()

    def _open(self) -> None:
        host = self.host or ""
        self._keeper = self._await(KEEPERS_S, lambda: self._hosts.open_keeper(self._config, host))
        self._shared = None
        self._clocks.clear()  # the host may have booted
        for _ in range(5):
            self._call([])
        self.is_lost = False

    def _step(self, orders: list[Order]) -> None:
        if self._keeper is not None and ("spawn",) in orders:
            try:
                self._call([])
            except Exception:  # it has died while the node was down, and nobody asked it
                self._drop_keeper()
        if self._keeper is None:
            self._open()
        files, share = self._files(), list[Order]()
        if files != self._shared:
            ahead = self.clock_ahead_ns
            rules = [
                replace(x, from_ns=x.from_ns + ahead, until_ns=x.until_ns + ahead) for x in files[1]
            ]
            share = [("share", files[0], rules)]
        report = self._call(share + orders)
        self._append(report.output)
        with self._changed:
            del self._orders[: len(orders)]
            self._shared, self.pid = files, report.pid
            self._usage = report.usage or self._usage
            if report.ended is not None:
                self._end(report.ended)

    def _call(self, orders: list[Order]) -> Any:
        began_ns = time.monotonic_ns()
        ray, keeper, number = self._hosts.ray, self._keeper, next(self._numbers)
        report = self._await(SILENT_S, lambda: ray.get(keeper.step.remote(orders, number)))
        trip_ns = time.monotonic_ns() - began_ns
        self._clocks.append((trip_ns, report.now_ns - began_ns - trip_ns // 2))
        self.clock_ahead_ns = min(self._clocks)[1]
        return report

    def _await(self, limit_s: float, call: Callable[[], Any]) -> Any:
        """Return the result of a call to Ray. Raises its errors, ConnectionError, TimeoutError."""
        done, waited_s = in_thread(call), 0.0
        try:
            while not wait([done], LOOK_S).done:
                waited_s += LOOK_S  # time during which this process was suspended does not count
                if self._keeper is not None:  # a new keeper is slow also on a healthy host
                    self._silent_s = waited_s
                self._hosts.require(self.host or "")
                with self._changed:
                    is_urgent = self.has_left or ("signal", signal.SIGKILL) in self._orders
                if waited_s > (ANSWER_S if is_urgent else limit_s):
                    raise TimeoutError(f"no answer in {waited_s:.0f} s")
        finally:
            self._silent_s = 0.0
        return done.result()

    def _is_refusal(self, error: Exception) -> bool:
        """Tell whether the host has answered with an error that waiting does not mend."""
        # The node still runs. After a loss, Ray is about to end it.
        if isinstance(error, BlockingIOError):
            return not self.is_lost
        return isinstance(error, OSError) and not isinstance(error, ConnectionError | TimeoutError)

    def _lose(self, error: Exception) -> None:
        is_refused = self._is_refusal(error)
        self.is_lost = not is_refused
        remedy = (
            "the node starts again when Ray runs there" if self._shall_run else "start Ray there"
        )
        advice = f"; {remedy}, or: raftdeck node replace n{self._config.node}"
        self._append(
            f"host {self.host}: {last_line(error)}{'' if is_refused else advice}\n".encode()
        )
        with self._changed:
            self._end(NodeExit.DATA_DIR_UNUSABLE if is_refused else NodeExit.HOST_LOST)
        self._drop_keeper()  # afterwards, because Ray may hang

    def _drop_keeper(self) -> None:
        keeper, self._keeper = self._keeper, None
        if keeper is not None:
            with contextlib.suppress(Exception):  # Ray is lost
                within(1, lambda: self._hosts.ray.kill(keeper))

    def _end(self, code: int) -> None:
        self._orders.clear()
        self._ended = code
        _wake_supervisor()

    def _append(self, output: bytes) -> None:
        if output:
            with contextlib.suppress(OSError), self.log.path.open("ab") as file:  # a full disk
                file.write(output)


def _wake_supervisor() -> None:
    os.kill(os.getpid(), signal.SIGCHLD)  # as the end of a child does
