"""One node of a user's program in the simulator. It does what `cluster.kinds.program.host` does on real time."""

import math
import zlib
from collections.abc import Callable
from dataclasses import replace
from typing import Final, NoReturn

import msgspec

from cluster.common.text.plain import printable
from cluster.emulator.status.guests import Mistake
from cluster.external.maelstrom.addresses import (
    INIT_CLIENT,
    INIT_ID,
    check_dest,
    check_init_reply,
    check_src,
    offers_changes,
)
from cluster.external.maelstrom.flood import FloodWatch
from cluster.external.maelstrom.journal import Sent, Step
from cluster.external.maelstrom.role import Role
from cluster.external.maelstrom.rules import Claim
from cluster.external.maelstrom.wire import (
    RAFTDECK,
    WAL,
    Envelope,
    Head,
    MistakeError,
    envelope_of,
    guest_name,
)
from cluster.kinds.program.services import STDERR_LINES
from cluster.testing.kinds.program.panics import panic_in
from cluster.testing.sim.guests.clock import NodeClock
from cluster.testing.sim.guests.context import Run, RunEndedError
from cluster.testing.sim.guests.exercised import count
from cluster.testing.sim.guests.moments import Output, is_wal_operation
from cluster.testing.sim.guests.network import GuestNetwork
from cluster.testing.sim.guests.outcome import Note
from cluster.testing.sim.guests.processes import AT_SYNC, AdapterError, Process
from cluster.testing.sim.guests.storage import SimWal
from node.raft.types import FOREVER, NodeId
from wal.common.quantities import MS
from wal.faults.draws import Stream

_LINE: Final = b'{"src":%b,"dest":%b,"body":%b,"id":%d,"now":%d}\n'
_TICK: Final = Sent(0, 0, 0, RAFTDECK, "", "tick", b'{"type":"tick"}')
_PAST_MS: Final = 1000
PAST_WAKE: Final = (
    "a node answers a tick with a wake that is long past, so it gets a tick every ms, which is slow;"
    " wake is a time in ms like now, not a duration"
)
_STDERR_BYTES: Final = 16 << 10

OWN_FILES_SPARED: Final = (
    "the power cuts of this schedule have no effect on the files in $RAFTDECK_NODE_DIR, so a missing fsync goes"
    ' unnoticed; to test them, add "own_files": "ext4" and "own_files_version": 2 to its plan'
)


class GuestNode:
    """A node through all its lives."""

    _process: Process
    _role: Role

    def __init__(
        self, run: Run, post: GuestNetwork, node: NodeId, see: Callable[[Claim], None]
    ) -> None:
        """`see` gets each status."""
        self.post, self._see = post, see
        self.node, self.name = node, guest_name(node, run.plan.nodes)
        self.up = self.paused = False
        self.life = 0
        self.times = replace(run.plan.disk)
        stream = Stream(run.plan.seed, "wal", node)
        self.wal = SimWal(
            run.heap, self.times, stream, self._from_wal, strict=run.plan.strict_syncs
        )
        self.files = run.processes.files_of(node)
        self.has_lost_power = False
        """Whether it has had a power cut that applies to files."""
        self.panic = ""
        """The first error that has ended one of its threads or tasks, as `panic_in` words it."""
        self.real_wait = ""
        """The lines of the program in which a thread first waited on real time, each after a newline."""
        self.on_step: Callable[[NodeId, Sent | None, Output], None] = lambda *_: None
        """Gets the cause and the output of each step, before the messages leave."""
        self.on_wal_operation: Callable[[NodeId], None] = lambda _: None
        """Also called before each sync of an own file. May kill the node, which then sends no further message of its step."""
        self._run, self._heap, self._clock = run, run.heap, NodeClock(run.heap)
        self._dest = msgspec.json.encode(self.name)
        self._flood = FloodWatch(lambda: run.heap.now)
        self._closed: set[str] = set()
        """The origins whose messages wait for `init_ok`."""
        self._held: list[tuple[Sent, str]] = []
        self._wake_ns = self._timer_ns = FOREVER
        """The first is on the node's clock, and the second on the simulator's."""
        self._stderr = b""
        self._is_at_sync = False

    @property
    def is_ready(self) -> bool:
        """Whether it runs, and has answered `init`."""
        return self.up and not self._closed

    def boot(self) -> None:
        """Begin a life."""
        run = self._run
        self.up, self.life, self._stderr = True, self.life + 1, b""
        self._closed, self._role = {"peer", "client"}, Role(self.node, run.numbers)
        run.note("start", self.node)
        run.outcome.exercised.restarts += self.life > 1
        try:
            self._process = run.processes.begin_life(self.node)
        except MistakeError as mistake:
            self.blame(mistake)
        seed = Stream(run.plan.seed, "life", self.node, self.life).between(1, (1 << 31) - 1)
        body = {"type": "init", "msg_id": INIT_ID, "node_id": self.name}
        body |= {"node_ids": list(run.numbers), "seed": seed}
        self._step(run.enter(envelope_of(INIT_CLIENT, self.name, body), "init"))

    def kill(self) -> None:
        """See `Victim`."""
        self._run.note("kill", self.node)
        self._end_life()

    def power_loss(self) -> None:
        """See `Victim`."""
        run, plan, lost = self._run, self._run.plan, ""
        stream = Stream(plan.seed, "own files", self.node, self.life)
        # Some mistakes show only if a part of the interrupted work survives.
        is_torn = plan.torn or (self._is_at_sync and stream.chance(500))
        self._end_life()
        self.wal.power_cut(torn=plan.torn)
        if plan.own_files == "spared":
            if self.files.has_any:
                run.warn("files", OWN_FILES_SPARED)
        else:
            self.look_for_outside_data()
            self.has_lost_power = True
            if self.files.is_used or self.files.watcher:
                lost, missed = self.files.cut(stream.bits() if is_torn else None, plan.own_files)
                if missed:
                    run.leave_untested(
                        f"a power cut did not reach all files of {self.name}: {missed}"
                    )
        if run.has_journal:
            run.outcome.journal.append(Note(self._heap.now, "power", (self.node,), lost=lost))

    def look_for_outside_data(self) -> None:
        """Doubt the power cuts so far if the node has read back a file that they could not reach."""
        watcher = self.files.watcher
        if self.has_lost_power and watcher and watcher.outside:
            self._run.leave_untested(
                f"{self.name} keeps data in {watcher.outside}, which no power cut reaches;"
                " keep it in $RAFTDECK_NODE_DIR"
            )

    def pause(self) -> None:
        """See `Victim`."""
        self._run.note("pause", self.node)
        self.paused = True

    def resume(self) -> None:
        """See `Victim`."""
        self._run.note("resume", self.node)
        self.paused = False
        self._release()
        self._set_timer()

    def set_clock_rate(self, rate: int) -> None:
        """See `NodeClock.set_rate`."""
        self._clock.set_rate(rate)
        self._set_timer()

    def receive(self, sent: Sent, origin: str) -> None:
        """See `Receiver`."""
        if not self.up:
            sent.dropped = f"{self.name} is down"
        elif self.paused or origin in self._closed or self._would_overtake(origin):
            self._held.append((sent, origin))
        else:
            if origin == "client":
                self._flood.asked()
            elif sent.sender not in (0, self.node):
                count(self._run.outcome.exercised.messages, sent.kind)
            self._step(sent)

    def _would_overtake(self, origin: str) -> bool:
        """Tell whether messages of an ordered link still wait for `_release`."""
        is_ordered = origin == "peer" and self._run.plan.links.in_order
        return is_ordered and any(held == origin for _, held in self._held)

    def blame(self, mistake: MistakeError) -> NoReturn:
        """End the run with a mistake of this node, in the words of a run on real time."""
        if isinstance(mistake, AdapterError):
            self._run.outcome.unknown = f"{self.name} {mistake.text}"
            self._run.outcome.exercised.adapter_errors += 1
            raise RunEndedError
        call = self.files.refused_call
        if call and mistake.kind == "crash":
            self._run.outcome.unknown = (
                f"{self.name} {mistake}; it may need {call}, which power cuts cannot follow"
            )
            raise RunEndedError
        lines = self._stderr.decode(errors="replace").expandtabs(4).splitlines()[-STDERR_LINES:]
        stderr = tuple(map(printable, lines))
        self._run.blame(Mistake(self.node, 0, mistake.kind, f"{self.name} {mistake}", stderr))

    def _end_life(self) -> None:
        self.up = self.paused = self._is_at_sync = False
        for sent, _ in self._held:
            sent.dropped = f"{self.name} ended before it read the message"
        self._held, self._wake_ns = [], FOREVER
        self.wal.kill()
        self._run.processes.end_life(self.node)
        if self._run.processes.has_missed_files:
            raise RunEndedError

    def _release(self) -> None:
        held, self._held = self._held, []
        for sent, origin in held:
            self.receive(sent, origin)

    def _set_timer(self) -> None:
        """Most steps move the deadline back. The earlier event then stays, and sets the next one."""
        if self._wake_ns < FOREVER and (due_ns := self._clock.when(self._wake_ns)) < self._timer_ns:
            self._timer_ns = max(due_ns, self._heap.now)
            self._heap.at(self._timer_ns, self._message_trace)

    def _message_trace(self) -> None:
        if self._heap.now == self._timer_ns:
            self._timer_ns = FOREVER
            if self._wake_ns > self._clock.now:
                self._set_timer()
            elif not self.paused:
                self._step(None)

    def _step(self, cause: Sent | None) -> None:
        run, process, now = self._run, self._process, self._heap.now
        outcome, given, step = run.outcome, cause or _TICK, None
        own_ms = self._clock.now // MS
        line = _LINE % (msgspec.json.encode(given.src), self._dest, given.body, given.id, own_ms)
        outcome.steps += 1
        if run.has_journal:
            outcome.journal.append(step := Step(now, self.node, self.life, cause, line))
            if cause is not None:
                cause.arrivals.append(now)
        digest, done = zlib.crc32(line, outcome.digest), None
        try:
            while self.up and (done is None or done is AT_SYNC):
                try:
                    messages, done = process.resume() if done else process.step(line)
                finally:
                    if step is not None or process.stderr:
                        self._keep_output(step)
                # A step that fails is left out: how much of its output has arrived depends on real time.
                outcome.digest = zlib.crc32(process.output, digest)
                self._is_at_sync = done is AT_SYNC
                if messages or not self._is_at_sync:
                    self._send_all(messages, cause, step)
                if self._is_at_sync:
                    self.on_wal_operation(self.node)
        except MistakeError as mistake:
            outcome.has_slow_start = not process.has_stepped and mistake.kind in ("init", "silent")
            self.blame(mistake)
        if not self.up or done is None:
            return
        wake = done.wake
        if cause is None and wake is not None and wake < own_ms - _PAST_MS:
            run.warn("wake", PAST_WAKE)
        self._wake_ns = FOREVER if wake is None else max(math.ceil(wake), own_ms + 1) * MS
        self._set_timer()

    def _keep_output(self, step: Step | None) -> None:
        stderr, self._process.stderr = self._process.stderr, b""
        self._stderr = (self._stderr + stderr)[-_STDERR_BYTES:]
        self.panic = self.panic or panic_in(stderr.decode(errors="replace"))
        where, self._process.real_wait = self._process.real_wait, ""
        if where and not self.real_wait:
            self.real_wait = "\n".join(map(printable, where.splitlines()))
        if step is not None:
            step.output = bytes(self._process.output)
            step.stderr += stderr.decode(errors="replace")

    def _send_all(self, output: Output, cause: Sent | None, step: Step | None) -> None:
        self.on_step(self.node, cause, output)
        for message, head in output:
            sent = self._run.enter(message, head.kind, self.node, step)
            if message.dest in self._run.numbers:
                self.post.forwarding.see(sent, cause)
            self._send(message, head, sent)
            if is_wal_operation(message, head):
                self.on_wal_operation(self.node)
                if not self.up:
                    return

    def _send(self, message: Envelope, head: Head, sent: Sent) -> None:
        run, dest = self._run, message.dest
        self._flood.sent(head, dest)
        if dest == RAFTDECK:
            sent.arrivals.append(sent.at_ns)
            self._role.changes_members = run.changes_members
            self._role.take(message, sent.at_ns)
            self._see(self._role.claim(self.life, sent.at_ns // MS))
            return
        if self._closed and (dest == INIT_CLIENT or head.type == "init_ok"):
            check_init_reply(message, head)
            run.changes_members |= offers_changes(message)
            sent.arrivals.append(sent.at_ns)
            self._admit("peer", "client")
            return
        if message.src != self.name:
            check_src(message, head, run.numbers)
        if dest in run.numbers:
            self.post.to_node(self.node, sent)
            if self._closed:
                self._admit("peer")  # it may need the reply before it can answer `init`
        elif dest == WAL:
            sent.arrivals.append(sent.at_ns)
            count(run.outcome.exercised.wal, head.kind)
            self.wal.take(message, head)
        else:
            try:
                check_dest(message, head, run.numbers)
            except MistakeError as mistake:
                if mistake.kind != "reply":
                    raise
                sent.dropped = "it has no in_reply_to"
                run.warn(mistake.kind, f"{self.name} {mistake}")
            else:
                self.post.to_outside(self, sent)

    def _admit(self, *origins: str) -> None:
        self._closed.difference_update(origins)
        self._heap.after(0, self._release)

    def _from_wal(self, reply: Envelope) -> None:
        self.post.reply(self, self.life, reply, self.times.operation)
