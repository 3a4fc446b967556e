"""The supervisor's side of nodes that run on the hosts of Ray.

A node's *keeper* is the Ray actor that runs its process on the host. Its *home* is the supervisor's handle on that
process (`RemoteHome`). An *order* is a command for the keeper, such as to start or to signal the node.

Theory of operation. The supervisor stays on the user's machine, and must never block. So each node has a
thread here. It takes orders from a queue, calls the node's keeper (`hosts.keeper`), and stores the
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
from typing import Any, Final, NamedTuple

from cluster.common.exits import UnfitEnvironmentError
from cluster.emulator.spec import HOSTS_FILE, KEEPERS_S, ClusterSpec
from cluster.emulator.supervisor.children.nodelog import NodeLog
from cluster.emulator.supervisor.children.process_backend import UNMEASURED, Usage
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
from cluster.emulator.supervisor.hosts.keeper import (
    Keeper,
    Order,
    Report,
    SendSignal,
    SetLimit,
    Share,
    Spawn,
)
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

POLL_S: Final = 0.1
FAST_POLL_S: Final = 0.01
FAST_POLLS: Final = 5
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


class _SharedFiles(NamedTuple):
    """What a host needs in its run directory."""

    addresses: Addresses
    rules: Sequence[Rule]


class _ClockSample(NamedTuple):
    """One estimate of a host's clock minus ours. The one with the shortest round trip sorts first."""

    round_trip_ns: int
    ahead_ns: int


class Hosts:
    """The hosts of one cluster. `home`, `returned` and `close` are for the supervisor's main thread."""

    def __init__(self, spec: ClusterSpec, run_dir: Path) -> None:
        """Connect to Ray, read which host has which node, and watch the hosts. Raises `CommandError`, OSError."""
        self.ray = connect(spec.on)
        self.run_dir = run_dir
        self._spec = spec
        self._placement = Placement.read(spec.data_dir)
        for node in spec.node_ids:
            # A node with a local directory has run before, so its host must be known.
            if node not in self._placement.hosts and spec.node_dir(node).exists():
                raise UnfitEnvironmentError(
                    f"{spec.data_dir / HOSTS_FILE} does not say on which host n{node} has run;"
                    " restore the newest copy of this file, because on another host the node"
                    " would start without its data",
                )
        self._lock = threading.Lock()
        """Guards `_placement`, which the threads of the homes change too."""
        self.rules: Sequence[Rule] = ()
        """The rules of the active faults. The main thread replaces the sequence, and never changes it in place."""
        self._homes: dict[int, RemoteHome] = {}
        self._alive = hosts_of(self.ray)
        """The addresses of the living hosts."""
        if not self._alive:
            raise UnfitEnvironmentError(
                "Ray has no host with CPUs; add one: ray start --address HEAD:6379"
            )
        self.addresses = Addresses(spec.tcp_port, make_key(spec.data_dir), {})
        self._closing = threading.Event()
        threading.Thread(target=self._watch, name="hosts", daemon=True).start()

    def home(self, spec: ClusterSpec, node: int) -> RemoteHome:
        """Create the process backend of a node, and publish all addresses. A new node goes to the emptiest host."""
        with self._lock:
            placed = self._placement.hosts
            if node not in placed:
                placed[node] = self._placement.emptiest(self._healthy_hosts(), spec.wanted_voters)
                with contextlib.suppress(OSError):  # `open_keeper` tries again, and reports it
                    self._placement.write(spec.data_dir)
            hosts = {member: placed[member] for member in spec.node_ids if member in placed}
        self.addresses = Addresses(spec.tcp_port, self.addresses.secret, hosts)
        try:
            self.addresses.write(self.run_dir)
        except OSError as error:  # this must not end the other nodes
            say(f"nobody can reach n{node}: {error}")
        # Forget the nodes that have left the cluster.
        self._homes = {member: home for member, home in self._homes.items() if member in hosts}
        self._homes[node] = RemoteHome(self, spec.node_config(node, self.run_dir), hosts[node])
        return self._homes[node]

    def _healthy_hosts(self) -> list[str]:
        """Return the hosts that may get a new node; all hosts if none seems healthy.

        Ray needs up to half a minute to declare a host dead. So a host is also left out if a keeper there is
        silent, unless another keeper there answers for a running node.
        """
        homes = self._homes.values()
        suspect = {home.host for home in homes if home.is_suspect}
        answering = {home.host for home in homes if home.pid and not home.is_suspect}
        healthy = [host for host in self._alive if host in answering or host not in suspect]
        return healthy or self._alive

    def returned(self) -> list[int]:
        """Return the nodes whose lost host is back, and which the supervisor should start. Call it after SIGCHLD."""
        return [node for node, home in self._homes.items() if home.is_back and not home.has_process]

    def set_rules(self, rules: Sequence[Rule]) -> None:
        """Replace the rules of the active faults. The threads of the homes send them to the hosts."""
        self.rules = rules

    def require(self, host: str) -> None:
        """Raise ConnectionError unless Ray listed this host as alive at the last check."""
        if host not in self._alive:
            raise ConnectionError("Ray does not have this host")

    def open_keeper(self, config: NodeConfig, host: str) -> Any:
        """Start a keeper for a node on its host, and return the actor. Raises Ray's errors, OSError.

        The threads of the homes call it. It also records in `hosts.json` that the node has data on that host.
        """
        self.require(host)
        has_run = config.node in self._placement.have_run

        def create_keeper() -> Any:
            # With -1, Ray retries a call without limit. `Keeper.step` recognizes a repeated call.
            actor_class = self.ray.remote(Keeper).options(max_task_retries=-1, **on_host(host))
            actor = actor_class.remote()
            self.ray.get(actor.check_code.remote(code_digest()), timeout=KEEPERS_S)
            opening = actor.open.remote(config, owner_of(self._spec), has_run=has_run)
            self.ray.get(opening, timeout=KEEPERS_S)
            return actor

        try:
            keeper = create_keeper()
        except self.ray.exceptions.RayActorError:
            # After a quick restart of a host, Ray may first try the dead raylet (its daemon there). So try once more.
            if host not in hosts_of(self.ray):
                raise
            keeper = create_keeper()
        # Record this before the node's first start. If its data is lost later, it must not start as a new node.
        with self._lock:
            if not has_run:
                have_run = self._placement.have_run | {config.node}
                Placement(self._placement.hosts, have_run).write(self._spec.data_dir)
                self._placement.have_run = have_run
        return keeper

    def close(self) -> None:
        """End the keepers, and remove the data of a temporary (scratch) cluster. The nodes must have ended."""
        self._closing.set()
        for home in self._homes.values():
            home.leave()
        deadline = time.monotonic() + ANSWER_S
        for home in self._homes.values():
            home.thread.join(max(0, deadline - time.monotonic()))
        if self._spec.is_scratch:
            try:
                _, hosts_with_data = within(TASK_S, lambda: remove_from_hosts(self._spec))
                for host in hosts_with_data:
                    say(
                        f"the data on {host} stays: Ray does not have this host now, or a node still runs there"
                    )
            except Exception as error:  # Ray raises many kinds
                say(f"the data on the hosts stays: {error}")

    def _watch(self) -> None:
        """Keep the list of living hosts current, so that the main thread need not ask Ray. Runs in its own thread."""
        while not self._closing.wait(WATCH_S):
            with contextlib.suppress(Exception):  # Ray is lost; the keepers' threads report that
                # If Ray lists no host at all, keep the last list.
                alive = hosts_of(self.ray) or self._alive
                joined = set(alive) - set(self._alive)
                for home in list(self._homes.values()):
                    # A node that has left the cluster has no thread that could notice the host's return.
                    if home.host in joined and home.has_left:
                        home.note_host_joined()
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
        """Whether the host cannot be reached."""
        self.is_back = False
        """Whether the node was lost, and waits for the supervisor to start it."""
        self._shall_run = False
        """Whether the node was started, and nobody has told it to end."""
        self._silent_s = 0.0
        """How long the current call to the keeper has been waiting."""
        self._call_numbers = count(1)
        self._hosts = hosts
        self._config = config
        self._settings: Mapping[str, Any] = {}
        """The changes to the configuration that the next `Spawn` order carries."""
        self._config_path = config.run_dir / f"n{config.node}.json"
        self._changed = threading.Condition()
        """Guards the state that both threads use, and wakes this home's thread."""
        self._orders: list[Order] = []
        """The orders that the keeper has not confirmed yet."""
        self._usage = UNMEASURED
        self._exit_code: int | None = None
        """Set from the end of the process until `reap`."""
        self.has_left = False
        """Whether the node has left the cluster, or the cluster is closing. The thread then ends."""
        self._keeper: Any = None
        self._shared: _SharedFiles | None = None
        """The addresses and rules that the host has."""
        self._clocks: deque[_ClockSample] = deque(maxlen=CLOCK_SAMPLES)
        self.thread = threading.Thread(target=self._work, name=f"n{config.node}", daemon=True)
        self.thread.start()

    # --- the main thread ----------------------------------------------------------------

    @property
    def is_suspect(self) -> bool:
        """Whether the host is lost, or slow to answer."""
        return self.is_lost or self._silent_s > SUSPECT_S

    def note_host_joined(self) -> None:
        """Stop counting the host as lost, because Ray has it again."""
        self.is_lost = False

    def configure(self, settings: Mapping[str, Any]) -> None:
        """Change fields of the configuration. The keeper gets them with the next start."""
        self._config = replace(self._config, **settings)
        self._settings = settings

    def spawn(self) -> None:
        """Queue the order to start the node. If the host cannot start it, the node counts as crashed."""
        self._shall_run = True
        self.is_back = False
        write_atomically(self._config_path, self._config.to_json())
        self._config.data_dir.mkdir(exist_ok=True, mode=0o700)
        # Only mark where this process's output begins. The thread appends what the keeper reports.
        os.close(self.log.open())
        with self._changed:
            self.has_process = True
            self._usage = UNMEASURED
            self._order(Spawn(self._settings))

    def signal(self, number: signal.Signals) -> None:
        """Queue a signal for the node. After SIGTERM or SIGKILL, the node is not restarted when a lost host returns."""
        if number in (signal.SIGTERM, signal.SIGKILL):
            self._shall_run = self.is_back = False
        self._order(SendSignal(number))

    def limit(self, kind: int, soft: int | None) -> None:
        """See `ProcessBackend`."""
        self._order(SetLimit(kind, soft))

    def usage(self) -> Usage | None:
        """Return the keeper's last measurement; None while orders are pending, because they may make it obsolete."""
        with self._changed:
            return None if self._orders else self._usage

    def reap(self) -> int | None:
        """Return the exit code that the thread has stored, once; None if there is none."""
        with self._changed:
            code, self._exit_code = self._exit_code, None
            if code is not None:
                self.pid = None
                self.has_process = False
            return code

    def share_rules(self, rules: Sequence[Rule]) -> bool:
        """Have the thread send the fault rules to the host. Return True when the caller may stop waiting.

        That is when the host has the rules, or when waiting is useless: the node has no process, or its keeper is
        missing or silent. The host then gets the rules later.
        """
        self._hosts.set_rules(rules)
        with self._changed:
            if self._shared == self._files():
                return True
            self._changed.notify()
            is_keeper_away = self._keeper is None or self._silent_s > ANSWER_S
            return is_keeper_away or not self._is_alive

    def leave(self) -> None:
        """Remove the node's local configuration file, and tell the thread to close the keeper and end."""
        self._config_path.unlink(missing_ok=True)
        self.log.close()
        with self._changed:
            self.has_left = True
            self._shall_run = self.is_back = False
            self._changed.notify()

    @property
    def _is_alive(self) -> bool:
        """Whether the node was started, and the thread has not seen its end."""
        return self.has_process and self._exit_code is None

    def _order(self, order: Order) -> None:
        """Queue an order for the keeper, unless the node has ended."""
        with self._changed:
            if self._is_alive:
                self._orders.append(order)
                self._changed.notify()

    def _files(self) -> _SharedFiles:
        """Return the addresses and fault rules that the host should have now."""
        return _SharedFiles(self._hosts.addresses, self._hosts.rules)

    # --- the thread ---------------------------------------------------------------------

    def _work(self) -> None:
        """Send orders to the keeper and poll it, until the node leaves the cluster. While the host is lost, probe it."""
        fast_polls_left = 0
        while True:
            with self._changed:
                if not self._orders and not self.has_left:
                    self._changed.wait(self._pause_s(fast_polls_left))
                if self.has_left:
                    break
                is_alive = self._is_alive
                orders = list(self._orders)
            if is_alive:
                fast_polls_left = FAST_POLLS if orders else max(0, fast_polls_left - 1)
                try:
                    self._step(orders)
                except Exception as error:  # Ray raises many kinds
                    self._lose(error)
            elif self.is_lost:
                self._try_to_return()
        with contextlib.suppress(Exception):  # the keeper is lost
            self._hosts.ray.get(self._keeper.close.remote(), timeout=ANSWER_S)
        self._keeper = None  # without a handle, Ray ends the actor

    def _pause_s(self, fast_polls_left: int) -> float | None:
        """Return how long the thread sleeps if no order comes; None: without a limit."""
        if self._is_alive:
            return FAST_POLL_S if fast_polls_left else POLL_S
        return RETRY_S if self.is_lost else None

    def _try_to_return(self) -> None:
        """Try to open a keeper on the lost host. If the host answers, wake the supervisor to start the node."""
        try:
            self._open()
        except Exception as error:  # Ray raises many kinds
            self._drop_keeper()
            # A refusal is an answer too, so the host is back. The next start reports the refusal to the user.
            if not self._is_refusal(error):
                return
        with self._changed:
            self.is_lost = False
            self.is_back = self._shall_run and not self._is_alive
        _wake_supervisor()

    def _open(self) -> None:
        """Open a new keeper, and measure its host's clock. Raises Ray's errors, OSError."""
        host = self.host or ""
        self._keeper = self._await(KEEPERS_S, lambda: self._hosts.open_keeper(self._config, host))
        self._shared = None  # send the addresses and rules again
        self._clocks.clear()  # a reboot of the host resets its monotonic clock
        for _ in range(5):
            self._call([])  # each call is a sample of the clock
        self.is_lost = False

    def _step(self, orders: list[Order]) -> None:
        """Send the orders and any changed files to the keeper, and store its report. Raises Ray's errors, OSError."""
        if self._keeper is not None and any(isinstance(order, Spawn) for order in orders):
            # Nobody polls a keeper while its node is down, so it may have died unnoticed.
            try:
                self._call([])
            except Exception:  # Ray raises many kinds
                self._drop_keeper()
        if self._keeper is None:
            self._open()
        files = self._files()
        if files == self._shared:
            report = self._call(orders)
        else:
            report = self._call([Share(files.addresses, self._on_host_clock(files.rules)), *orders])
        self._append_to_log(report.output)
        with self._changed:
            del self._orders[: len(orders)]
            self._shared = files
            self.pid = report.pid
            self._usage = report.usage or self._usage
            if report.ended is not None:
                self._end(report.ended)

    def _on_host_clock(self, rules: Sequence[Rule]) -> list[Rule]:
        """Return the rules with their times converted to the host's clock."""
        ahead_ns = self.clock_ahead_ns
        return [
            replace(rule, from_ns=rule.from_ns + ahead_ns, until_ns=rule.until_ns + ahead_ns)
            for rule in rules
        ]

    def _call(self, orders: list[Order]) -> Report:
        """Send orders to the keeper, and return its report. Each call also samples the host's clock."""
        ray = self._hosts.ray
        keeper = self._keeper
        number = next(self._call_numbers)
        began_ns = time.monotonic_ns()
        report: Report = self._await(SILENT_S, lambda: ray.get(keeper.step.remote(orders, number)))
        round_trip_ns = time.monotonic_ns() - began_ns
        halfway_ns = began_ns + round_trip_ns // 2  # we assume that the keeper read its clock then
        self._clocks.append(_ClockSample(round_trip_ns, report.now_ns - halfway_ns))
        self.clock_ahead_ns = min(self._clocks).ahead_ns
        return report

    def _await(self, limit_s: float, call: Callable[[], Any]) -> Any:
        """Run a blocking call to Ray, and return its result. Raises Ray's errors, ConnectionError, TimeoutError.

        It waits for `limit_s`, but only for `ANSWER_S` while the supervisor waits for a kill or for this thread's end.
        """
        done = in_thread(call)
        waited_s = 0.0
        try:
            while not wait([done], POLL_S).done:
                # Count polls and not clock time, so that a suspension of this process does not count.
                waited_s += POLL_S
                # Opening a keeper is slow even on a healthy host, so that does not count as silence.
                if self._keeper is not None:
                    self._silent_s = waited_s
                self._hosts.require(self.host or "")  # raises if Ray has declared the host dead
                with self._changed:
                    is_urgent = self.has_left or SendSignal(signal.SIGKILL) in self._orders
                if waited_s > (ANSWER_S if is_urgent else limit_s):
                    raise TimeoutError(f"no answer in {waited_s:.0f} s")
        finally:
            self._silent_s = 0.0
        return done.result()

    def _is_refusal(self, error: Exception) -> bool:
        """Tell whether the host has answered with an error that waiting does not fix."""
        # BlockingIOError means that an old process of the node still runs. If the host was lost, Ray ends that process
        # soon, so waiting helps.
        if isinstance(error, BlockingIOError):
            return not self.is_lost
        return isinstance(error, OSError) and not isinstance(error, ConnectionError | TimeoutError)

    def _lose(self, error: Exception) -> None:
        """Count the node as crashed after a failed call to its keeper, and write the reason to the node's log."""
        text = f"host {self.host}: {last_line(error)}"
        if self._is_refusal(error):
            self.is_lost = False
            exit_code = NodeExit.DATA_DIR_UNUSABLE
        else:
            self.is_lost = True
            exit_code = NodeExit.HOST_LOST
            remedy = (
                "the node starts again when Ray runs there"
                if self._shall_run
                else "start Ray there"
            )
            text += f"; {remedy}, or: raftdeck node replace n{self._config.node}"
        self._append_to_log(f"{text}\n".encode())
        with self._changed:
            self._end(exit_code)
        self._drop_keeper()  # last, because Ray may hang

    def _drop_keeper(self) -> None:
        """Forget the keeper, and try for a second to kill it."""
        keeper, self._keeper = self._keeper, None
        if keeper is not None:
            with contextlib.suppress(Exception):  # Ray is lost
                within(1, lambda: self._hosts.ray.kill(keeper))

    def _end(self, code: int) -> None:
        """Store the node's exit code for `reap`, and wake the supervisor. The caller holds `_changed`."""
        self._orders.clear()
        self._exit_code = code
        _wake_supervisor()

    def _append_to_log(self, output: bytes) -> None:
        if output:
            with contextlib.suppress(OSError), self.log.path.open("ab") as file:  # a full disk
                file.write(output)


def _wake_supervisor() -> None:
    """Send this process SIGCHLD, so that the main loop checks its nodes as if a local child had ended."""
    os.kill(os.getpid(), signal.SIGCHLD)
