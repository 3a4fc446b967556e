"""The host: the wrapper of a user's program, which is called its guest.

One loop waits for the guest's stdout, the sockets and the log. The host has a status only after the guest has
answered `init`, so a node that counts as started can take requests.

The host reports each mistake of its guest to the supervisor. It skips a wrong line, and ends with exit code 70
if the guest cannot go on.
"""

import gc
import selectors
import signal
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, override

import msgspec

from cluster.external.maelstrom.addresses import (
    INIT_CLIENT,
    INIT_ID,
    check_init_reply,
    check_src,
    offers_changes,
)
from cluster.external.maelstrom.counts import DROPPED
from cluster.external.maelstrom.flood import FloodWatch
from cluster.external.maelstrom.network import Network
from cluster.external.maelstrom.program import Command, Program
from cluster.external.maelstrom.role import Role
from cluster.external.maelstrom.rules import Claim
from cluster.external.maelstrom.streams import QUEUE_BYTES_MAX, Stream, Streams
from cluster.external.maelstrom.wire import (
    RAFTDECK,
    WAL,
    Envelope,
    Head,
    MistakeError,
    decode_line,
    envelope_of,
    is_client,
)
from cluster.external.tracer.host_disk import wants_watching
from cluster.external.wrapper import SIGNALS, Wrapper, run_wrapper
from node.config import NodeConfig
from node.console import say
from node.exits import NodeExit, StartError
from node.faults.rules import read_rules
from node.status.log import log_snapshot
from node.status.metrics import NodeSnapshot, WalSnapshot
from node.storage.guard import read_end
from node.system import cluster_time
from node.system.waiting import Wake
from node.transport.admin import AdminError
from wal import CorruptLogError, WalError
from wal.common.quantities import MS, SECOND

if TYPE_CHECKING:
    from cluster.external.maelstrom.wal_service import WalService

REPORTS_PER_KIND: Final = 3
PEERS_WAIT_NS: Final = 20 * SECOND
"""How long `init` waits for the other hosts. 25 of them start within 5 s on two cores."""
_LOOK_NS: Final = 500 * MS
_STARTING_LOOK_NS: Final = 20 * MS


class Host(Wrapper):
    """Passes the messages of a guest, and applies the faults of links."""

    def __init__(self, config: NodeConfig) -> None:
        super().__init__(config)
        self._command = msgspec.json.decode(str(config.entry_options["command"]), type=Command)
        self._looked_ns = self._started_ns
        self._life = time.time_ns()
        cluster_time.follow(config.run_dir)
        self._streams = Streams()
        self._network = Network(config, self._streams, self._deliver)
        self._role = Role(config.node, self._network.numbers)
        self._claim: Claim | None = None
        self._told: Claim | None = None
        self._wal: WalService | None = None
        self._reports = Counter[str]()
        self._early: dict[str, bytearray] = {"peer": bytearray(), "client": bytearray()}
        """The lines that wait for `init_ok`, by their origin."""
        self._init_waited_ns: int | None = None
        self._silent_ns: int | None = 0 if config.entry_options["start"] == 1 else None
        """How long the first process has had requests and written nothing since `init_ok`; None once it has."""
        self._has_child_news = False
        self._flood = FloodWatch(time.monotonic_ns)
        self._wake = Wake()
        self._streams.watch(self._wake.fd, lambda _: self._wake.drain())

    def run(self) -> NodeExit:
        """Run the guest until a stop is requested or it fails."""
        config = self._config
        if config.wal_dir.exists() or read_end(config.data_dir):
            self._open_wal()
        disk = self._disk
        disk.files.mkdir(exist_ok=True)
        if wants_watching(config):
            disk.watch()
        signal.set_wakeup_fd(self._wake.write_fd, warn_on_full_buffer=False)
        for number in SIGNALS:
            signal.signal(number, self._signalled)
        try:
            self._program = Program(
                self._command, disk, self._children, self._streams, self._from_guest
            )
            try:
                self._run_turns()
            finally:
                self._children.guard()
        except MistakeError as mistake:
            self._streams.flush()
            disk.faults.name_hits()
            if mistake.kind == "crash" and (excuse := self._program.excuse or disk.excuse()):
                self._report(MistakeError("crash", f"{mistake}; {excuse}"))
                return NodeExit.CALL_REFUSED
            self._report(mistake)
            return NodeExit.GUEST_FAILED
        self._admin.report_notes(last=True)
        self._program.stop()
        disk.close()
        if self._wal is not None:
            self._wal.close()
        return NodeExit.CLEAN

    def _run_turns(self) -> None:
        verbs = {"rules": self._rules, "fault": self._fault, "tune": self._tune, "hand": self._hand}
        admin_fd = self._open_admin(verbs)
        network, streams, admin = self._network, self._streams, self._admin
        admin.serve_trace(network.faulty.message_trace, self._life)
        streams.watch(admin_fd, lambda _: None)
        self._rules({}, 0)
        gc.freeze()
        look_ns, is_asked, asking = 0, True, (admin_fd, selectors.EVENT_READ)
        while not self._is_stopping:
            due_ns = 0 if is_asked else min(look_ns, network.next_ns, admin.next_ns)
            events = streams.wait(max(0, due_ns - time.monotonic_ns()) / 1e9)
            now = time.monotonic_ns()
            is_asked |= admin.push(now) or asking in events
            if is_asked:
                admin.handle_ready(now)
            streams.dispatch(events)
            network.release(now)
            if self._wal is not None:
                for reply in self._wal.replies(now):
                    network.pass_reply(reply, decode_line(reply.line())[1])
            if now >= look_ns or self._has_child_news:
                look_ns = now + (_STARTING_LOOK_NS if self._early else _LOOK_NS)
                self._look(now)
            streams.flush()
            is_asked = (admin.report_notes() or is_asked) and self._has_request()

    @override
    def _signalled(self, number: int, _frame: object = None) -> None:
        super()._signalled(number)
        self._has_child_news = True

    def _look(self, now: int) -> None:
        """Check the guest's processes, send `init`, and watch its deadline."""
        self._has_child_news = False
        self._children.guard()
        self._program.check()
        try:
            self._flood.look(self._program.stdin.backlog)
        except MistakeError as mistake:
            self._report(mistake)
        passed_ns, self._looked_ns = now - self._looked_ns, now
        if self._init_waited_ns is None:
            if self._network.peers_have_started() or now > self._started_ns + PEERS_WAIT_NS:
                name, names = self._network.name, list(self._network.numbers)
                body = {"type": "init", "msg_id": INIT_ID, "node_id": name, "node_ids": names}
                self._program.stdin.send(envelope_of(INIT_CLIENT, name, body).line())
                self._init_waited_ns = 0
        elif self._early:
            self._init_waited_ns += min(passed_ns, _LOOK_NS)  # a pause does not count
            if self._init_waited_ns > self._command.init_timeout_s * SECOND:
                raise self._program.missing_init()
        elif self._silent_ns is not None and self._network.traffic().client_requests:
            self._silent_ns += min(passed_ns, _LOOK_NS)
            if self._silent_ns > (limit_s := self._command.init_timeout_s / 2) * SECOND:
                self._silent_ns = None
                advice = self._program.why_silent("the request's type plus _ok")
                text = f"has had requests for {limit_s:g} s, and has sent nothing since init_ok; {advice}"
                self._report(MistakeError("silent", text))

    # ---- the guest ---------------------------------------------------------------------------

    def _from_guest(self, _: Stream, line: bytes) -> None:
        if not self._early:
            self._silent_ns = None
        try:
            message, head = decode_line(line)
            self._watch_rate(head, message.dest)
            if message.dest == RAFTDECK:
                self._take_status(message, head)
            elif self._early and (message.dest == INIT_CLIENT or head.type == "init_ok"):
                self._take_init_reply(head, message)
            elif message.dest == WAL:
                check_src(message, head, self._network.numbers)
                self._network.note(message, head)
                if not self._open_wal().take(message, head):
                    raise MistakeError(
                        "flood", "floods the service wal with requests; wait for its replies"
                    )
            else:
                self._network.send(message, head)
                if head.type in ("add_member_ok", "remove_member_ok") and is_client(message.dest):
                    self._role.changes_members = True
                is_starting = "peer" in self._early and self._init_waited_ns is not None
                if is_starting and message.dest in self._network.numbers:
                    self._admit("peer")  # it may need the reply before it can answer `init`
        except MistakeError as mistake:
            if mistake.kind == "init":
                raise
            self._report(mistake)

    def _watch_rate(self, head: Head, dest: str) -> None:
        """Report a flood. The message goes on all the same."""
        try:
            self._flood.sent(head, dest)
        except MistakeError as mistake:
            self._report(mistake)

    def _take_init_reply(self, head: Head, message: Envelope) -> None:
        check_init_reply(message, head, was_asked=self._init_waited_ns is not None)
        self._role.changes_members = offers_changes(message)
        self._children.guard()
        self._admit("peer")
        self._admit("client")

    def _admit(self, origin: str) -> None:
        for line in self._early.pop(origin, b"").split(b"\n")[:-1]:
            self._deliver(bytes(line), origin)

    def _take_status(self, message: Envelope, head: Head) -> None:
        """Tell the supervisor of a change or a fall at once. Mere progress waits, since each request makes some."""
        role, network = self._role, self._network
        is_change = role.take(message, time.monotonic_ns() - self._started_ns)
        network.inferred = None
        claim = role.claim(self._life, cluster_time.unix_ms())
        if is_change or (self._claim is not None and claim.falls_below(self._claim)):
            assert role.status is not None
            self._tell_progress()
            network.note(message, head)
            kind = "status" if is_change else "progress"
            leader = network.numbers.get(role.status.leader or "")
            network.tell_supervisor(kind, claim=claim, leader=leader)
            self._told = claim
        self._claim = claim

    def _tell_progress(self) -> None:
        if self._told is not self._claim:
            self._told = self._claim
            self._network.tell_supervisor("progress", claim=self._claim)

    def _deliver(self, line: bytes, origin: str) -> None:
        early = self._early.get(origin)
        if early is not None and len(early) + len(line) <= QUEUE_BYTES_MAX:
            early += line + b"\n"
        elif early is None and self._program.stdin.send(line):
            if origin == "client":
                self._flood.asked()
        else:
            self._network.counts[DROPPED] += 1
            if early is None and self._program.stdin.is_open:
                text = (
                    f"does not read its stdin fast enough: {QUEUE_BYTES_MAX >> 20} MiB of messages wait,"
                    " and further ones are dropped; look for a blocked thread, or a flood of messages"
                )
                self._report(MistakeError("unread", text))

    def _report(self, mistake: MistakeError) -> None:
        self._reports[mistake.kind] += 1
        if self._reports[mistake.kind] <= REPORTS_PER_KIND:
            if mistake.kind != "start":
                self._program.drain_stderr()  # the supervisor quotes its last lines
            say(f"raftdeck: the program {mistake}")
            self._network.tell_supervisor("mistake", mistake=mistake.kind, text=str(mistake))

    def _open_wal(self) -> WalService:
        """Return the service `wal`. Most guests never use it, so the log is created on demand."""
        if self._wal is None:
            from cluster.external.maelstrom.wal_service import WalService

            self._wal = WalService(self._config, self._disk.faults, self._wake)
        return self._wal

    # ---- the admin channel -------------------------------------------------------------------

    @override
    def _snapshot(self, now: int) -> NodeSnapshot:
        if self._early:
            raise AdminError("the program has not answered init yet")
        self._tell_progress()
        inferred = self._network.inferred
        group = inferred.guess.group(self._config.voters) if inferred else self._role.group()
        return replace(
            self._blank,
            groups=() if group is None else (group,),
            uptime_ns=max(0, now - self._started_ns),
            wal=self._wal_snapshot(),
            traffic=self._network.traffic(),
            strikes=tuple(self._network.faulty.rules.hits.items()),
            links=() if group is None else self._network.links(now),
            hardware=self._network.card.added_to(None) if self._network.card.is_used else None,
            is_inferred=inferred is not None and group is not None,
        )

    def _wal_snapshot(self) -> WalSnapshot:
        disk, wal = self._disk.faults.state(), self._wal
        if wal is None:
            return WalSnapshot()
        snapshot = log_snapshot(
            wal, disk, wal.recovered, wal.recovery_ns, self._started_ns, disk_full=wal.disk_full
        )
        return replace(
            snapshot,
            sync_entries=tuple(wal.sync_entries),
            first_entry=wal.first,
            last_entry=wal.last,
        )

    def _rules(self, _: Mapping[str, Any], _now: int) -> bool:
        self._network.faulty.replace(read_rules(self._config.run_dir))
        return True

    def _tune(self, args: Mapping[str, Any], now: int) -> bool:
        is_done = self._disk.tune(args, now)  # it checks the settings
        self._config = self._disk.config
        self._network.card.follow(self._config.hardware)
        return is_done

    def _fault(self, args: Mapping[str, Any], _: int) -> dict[str, Any]:
        return self._disk.apply(args, None if self._wal is None else self._wal.log)

    def _hand(self, args: Mapping[str, Any], _: int) -> list[Any]:
        """Answer as `node.process.single_step.SingleStep.serve` does, but without timers."""
        faulty, verb = self._network.faulty, args.get("verb")
        if verb == "list":
            return [[*label, reachable] for label, reachable in faulty.held()]
        if verb not in ("deliver", "drop", "copy"):
            raise AdminError("hand: the verb must be list, deliver, drop or copy")
        return [faulty.by_hand(verb, number) for number in args["numbers"]]


def main() -> int:
    """Run a host until it stops, and return its exit code."""
    return run_wrapper(__package__, _run)


def _run(config: Path) -> int:
    try:
        return Host(NodeConfig.load(config)).run()
    except (StartError, WalError, OSError) as error:
        say(f"error: {error}")
        if isinstance(error, StartError):
            return error.exit_code
        return NodeExit.CORRUPT_LOG if isinstance(error, CorruptLogError) else NodeExit.POISONED_LOG
