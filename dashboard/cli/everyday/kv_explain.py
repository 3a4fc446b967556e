"""`raftdeck kv put --explain`: the steps of one write.

A *copy* is an entry with this put in one node's Raft log. A retry can create several. An `EntryFinder` asks the nodes
for their copies. The times come from the trace records that nodes write while a client watches their messages.
A *frame* is the status of the whole cluster at one moment; `before` is the frame from before the put.
"""

import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from math import inf
from typing import Any, Final, NamedTuple

from cluster.client.types import IndefiniteError
from cluster.common.exits import CommandError
from cluster.common.names import NUMBERED
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import MessageRecord, merged
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.control import LEASE_S, MessageFeed
from cluster.operate.wal_table import shown
from dashboard.sources.entry_finder import EntryFinder
from node.kv.effects import Effect
from node.kv.outcomes import Outcome
from node.status.puts import Copy
from node.system import cluster_time
from wal.tools.show import place_document

POLL_S: Final = 0.05
LATE_US: Final = 1_000_000
"""After the answer, the other nodes get this long to store the entry, or as long as the write took."""
_RECORD_KINDS: Final = ("sync", "commit", "apply")


class Step(NamedTuple):
    """One line of the explanation. `at_us` is None if the time is unknown; `node` is None if no node took the step."""

    at_us: int | None
    node: int | None
    step: str
    words: str
    copy: Copy | None = None


class Explanation:
    """Observes one put, and collects what the client and each node did with it."""

    def __init__(self, cluster: LocalCluster, key: bytes, value: bytes) -> None:
        self.steps: list[Step] = []
        """In the order of time, when `follow` has ended."""
        self._cluster = cluster
        self._key = key
        self._value = value
        self._records: list[MessageRecord] = []
        """The trace records of syncs, commits and applies in the key's Raft group since the put was sent."""

    def follow(self, put: Callable[[], Outcome]) -> Outcome:
        """Call `put` while a thread observes the nodes. `steps` is filled even if `put` raises an error."""
        cluster = self._cluster
        put_ended = threading.Event()
        cluster.messages(watch_s=LEASE_S)  # makes the nodes write trace records
        before = cluster.frame()
        finder = EntryFinder(cluster, before, self._key, self._value)
        with MessageFeed(cluster.run_dir) as feed, ThreadPoolExecutor(1) as pool:
            sent_us = _now_us()
            sent = Step(sent_us, None, "sent", f"put {shown(self._key)} = {shown(self._value)}")

            def collect(connection: LocalCluster) -> None:
                """Take the new trace records, and ask the nodes for their copies again."""
                new_records = [
                    record
                    for record in feed.take()
                    if record.kind in _RECORD_KINDS
                    and record.group == finder.group
                    and record.at_us >= sent_us
                ]
                self._records = merged(self._records, new_records)
                finder.poll(connection)

            def observe() -> None:
                with LocalCluster(cluster.run_dir) as connection:  # each thread needs its own
                    while not put_ended.wait(POLL_S):
                        collect(connection)

            observer = pool.submit(observe)
            last_step = "failed"
            last_words = "the error below says why"
            try:
                outcome = put()
                last_step = "answered"
                last_words = f"revision {outcome.revision}"
                return outcome
            except IndefiniteError, KeyboardInterrupt:
                last_words = "no answer came; the write may still take effect"
                raise
            finally:
                self.steps = [sent, Step(_now_us(), None, last_step, last_words)]
                put_ended.set()
                with suppress(CommandError):  # a lost supervisor must not hide the put's outcome
                    observer.result()
                    self._add_node_steps(finder, lambda: collect(cluster), before)

    def _add_node_steps(
        self, finder: EntryFinder, collect: Callable[[], None], before: ClusterFrame
    ) -> None:
        """Add the nodes' steps to the client's first and last step, and sort them by time; unknown times go last."""
        steps = self._wait_for_nodes(finder, collect, before)
        if len(_applied_indexes(finder.copies)) > 1:  # one put takes effect only once
            words = "another client has made the same put, so this one's entry is not known"
            steps = [Step(None, None, "unknown", words)]
        else:
            steps += _without_entry(finder, before, self._cluster.frame())
        self.steps = sorted([*self.steps, *steps], key=lambda step: step.at_us or inf)

    def _wait_for_nodes(
        self, finder: EntryFinder, collect: Callable[[], None], before: ClusterFrame
    ) -> list[Step]:
        """Poll with `collect` until the entry is applied and all running nodes have stored it; return their steps.

        The put's answer needs only a majority, so the other nodes may still be writing. The wait also ends at a
        deadline, or if the put failed and was not committed.
        """
        sent, ended = self.steps
        ended_us = ended.at_us or 0
        took_us = ended_us - (sent.at_us or 0)
        deadline_us = ended_us + max(LATE_US, took_us)
        running = [member for member in before.nodes if member.fresh and member.group(finder.group)]
        is_durable = before.knobs is None or before.knobs.is_durable
        while True:
            is_late = _now_us() > deadline_us  # checked first, so that one more poll follows it
            time.sleep(POLL_S)
            collect()
            steps = list(steps_of(finder.copies, self._records, is_durable=is_durable))
            timed_steps = [step.step for step in steps if step.at_us is not None]
            stored_count = timed_steps.count("synced") + timed_steps.count("written")
            is_complete = "applied" in timed_steps and stored_count >= len(running)
            is_committed = any(step.step == "committed" for step in steps)
            is_lost = ended.step == "failed" and not is_committed
            if is_late or is_lost or is_complete:
                return steps

    def documents(self) -> Iterator[dict[str, Any]]:
        """Yield the steps for JSON, with their times in ms since the put was sent."""
        for at_us, node, step, words, copy in self.steps:
            ms = None if at_us is None else (at_us - (self.steps[0].at_us or 0)) / 1000
            document = {"ms": ms, "node": node, "step": step, "text": words}
            if copy is not None:
                document |= {"index": copy.index, "term": copy.term}
            if copy is not None and copy.position is not None:
                document |= place_document(copy.position)
            yield document

    def lines(self) -> Iterator[str]:
        """Yield the steps as a table."""
        yield f"{'MS':>8}  {'WHO':<6}  STEP"
        for row in self.documents():
            ms = "–" if row["ms"] is None else f"{row['ms']:,.2f}"
            who = NUMBERED(row["node"]) if row["node"] else "client"
            yield f"{ms:>8}  {who:<6}  {row['step']:<9}  {row['text']}"


def steps_of(
    copies: Mapping[int, Sequence[Copy]],
    records: Sequence[MessageRecord],
    *,
    is_durable: bool = True,
) -> Iterator[Step]:
    """Yield what the nodes did with the put: each one's append and sync, then the first commit and apply.

    `copies` has each node's log entries with this put, and `records` the trace of its Raft group. After retries, the
    steps describe the *deciding* entry, which gave the put its outcome. `is_durable` is false if nodes skip fsync.
    """
    deciding = _deciding_entry(copies)
    deciding_copies: dict[int, Copy] = {}
    for node, node_copies in copies.items():
        if not node_copies:
            continue
        matching = [copy for copy in node_copies if (copy.index, copy.term) == deciding]
        remarks = ""
        if matching:
            deciding_copies[node] = matching[0]
        elif deciding is not None:
            remarks += "; another attempt was committed"
        if len(node_copies) > 1:
            remarks += f"; the log has the same put {len(node_copies)} times"
        shown_copy = (matching or node_copies)[0]
        yield from _storage_steps(node, shown_copy, remarks, records, is_durable=is_durable)
    if committed := {node: copy for node, copy in deciding_copies.items() if copy.is_committed}:
        words = f"a majority has {'synced' if is_durable else 'written'} it"
        yield _first_step(records, "commit", committed, "committed", words)
    if applied := {node: copy for node, copy in deciding_copies.items() if copy.effect}:
        effect = next(iter(applied.values())).effect
        words = "to its key-value store" if effect is Effect.APPLIED else f"no effect: {effect}"
        yield _first_step(records, "apply", applied, "applied", words)


def _storage_steps(
    node: int, copy: Copy, remarks: str, records: Sequence[MessageRecord], *, is_durable: bool
) -> Iterator[Step]:
    """Yield a node's append of an entry, with `remarks` added, and its sync if the entry has reached the WAL."""
    entry = f"entry {copy.index} of term {copy.term}"
    if copy.position is None:
        yield Step(None, node, "appended", entry + remarks, copy)
        return
    appended_us = None
    stored_us = None
    if syncs := _records_of(records, "sync", {node: copy}):
        sync, _ = syncs[-1]  # an earlier sync of the same index was that of a discarded entry
        stored_us = sync.at_us
        # The append has no trace record of its own, so use the time at which the sync began.
        appended_us = sync.at_us - sync.fields["took_us"]
    position = "{segment}:{byte}".format_map(place_document(copy.position))
    yield Step(appended_us, node, "appended", f"{entry}, at {position}{remarks}", copy)
    if is_durable:
        yield Step(stored_us, node, "synced", "its fsync has returned")
    else:
        words = "without an fsync (--sync off): a power cut can lose it"
        yield Step(stored_us, node, "written", words)


def _applied_indexes(copies: Mapping[int, Sequence[Copy]]) -> set[int]:
    """Return the indexes of the entries that took effect. One put has at most one."""
    return {
        copy.index
        for node_copies in copies.values()
        for copy in node_copies
        if copy.effect is Effect.APPLIED
    }


def _deciding_entry(copies: Mapping[int, Sequence[Copy]]) -> tuple[int, int] | None:
    """Return index and term of the committed entry that took effect, or else of the first committed one."""
    committed = [
        copy for node_copies in copies.values() for copy in node_copies if copy.is_committed
    ]
    applied = [copy for copy in committed if copy.effect is Effect.APPLIED]
    first = min(applied or committed, key=lambda copy: copy.index, default=None)
    return None if first is None else (first.index, first.term)


def _records_of(
    records: Sequence[MessageRecord], kind: str, copies: Mapping[int, Copy]
) -> list[tuple[MessageRecord, int]]:
    """Return the trace records of one kind whose range of entries includes a node's copy, each with that node."""
    return [
        (record, node)
        for record in records
        for node, copy in copies.items()
        if (record.kind, record.sender) == (kind, NUMBERED(node))
        and 0 <= record.fields["index"] - copy.index < record.fields["entries"]
    ]


def _first_step(
    records: Sequence[MessageRecord], kind: str, copies: Mapping[int, Copy], step: str, words: str
) -> Step:
    """Return the step named `step` for the node in `copies` that has the earliest trace record of this `kind`.

    Without such a record, the time is unknown, and the node with the lowest number is named.
    """
    matching = _records_of(records, kind, copies)
    if not matching:
        return Step(None, min(copies), step, words)
    record, node = matching[0]
    return Step(record.at_us, node, step, words)


def _without_entry(finder: EntryFinder, before: ClusterFrame, now: ClusterFrame) -> Iterator[Step]:
    """Yield a step for each node of the group that has not reported the entry, with the reason."""
    earlier_processes = {member.node: member.process for member in before.nodes}
    for member in now.nodes:
        node = member.node
        # A node that has sent its status (`snapshot`) without this group is not a member of it.
        is_outside_group = member.snapshot and not member.group(finder.group)
        if finder.copies.get(node) or is_outside_group:
            continue
        earlier = earlier_processes.get(node)
        was_down_throughout = (
            earlier is not None
            and member.process.state is not ProcessState.RUNNING
            and member.process.state == earlier.state
            and member.process.starts == earlier.starts
        )
        if node in finder.searched:  # it has searched its whole log
            yield Step(None, node, "missing", "it is not in its log")
        elif was_down_throughout:
            yield Step(None, node, "missing", "the node does not run")
        else:
            yield Step(None, node, "unknown", "the node has not told whether it has the entry")


def _now_us() -> int:
    return cluster_time.unix_ns() // 1000
