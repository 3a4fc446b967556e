"""`raftdeck kv put --explain`: the steps of one write.

The nodes tell how far its entry has come. The times are from the records that they make while somebody watches.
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

LOOK_S: Final = 0.05
LATE_US: Final = 1_000_000
"""After the answer, the other nodes get this long to store the entry, or as long as the write took."""
_DEEDS: Final = ("sync", "commit", "apply")


class Step(NamedTuple):
    """One line of the explanation. `at_us` is None if the time is not known, and `node` for the client."""

    at_us: int | None
    node: int | None
    step: str
    words: str
    copy: Copy | None = None


class Explanation:
    """Follows one put."""

    def __init__(self, cluster: LocalCluster, key: bytes, value: bytes) -> None:
        self.steps: list[Step] = []
        """In the order of time, when `follow` has ended."""
        self._cluster, self._key, self._value = cluster, key, value
        self._records: list[MessageRecord] = []

    def follow(self, put: Callable[[], Outcome]) -> Outcome:
        """Make the put. There are steps even if it raises an error."""
        cluster, ended = self._cluster, threading.Event()
        cluster.messages(watch_s=LEASE_S)
        before = cluster.frame()
        finder = EntryFinder(cluster, before, self._key, self._value)
        with MessageFeed(cluster.run_dir) as feed, ThreadPoolExecutor(1) as pool:
            sent = Step(_now_us(), None, "sent", f"put {shown(self._key)} = {shown(self._value)}")

            def collect(connection: LocalCluster) -> None:
                deeds = (x for x in feed.take() if x.kind in _DEEDS and x.group == finder.group)
                new = [x for x in deeds if x.at_us >= (sent.at_us or 0)]
                self._records = merged(self._records, new)
                finder.poll(connection)

            def watch() -> None:
                with LocalCluster(cluster.run_dir) as own:
                    while not ended.wait(LOOK_S):
                        collect(own)

            watching, last = pool.submit(watch), ("failed", "the error below says why")
            try:
                outcome = put()
                last = "answered", f"revision {outcome.revision}"
                return outcome
            except IndefiniteError, KeyboardInterrupt:
                last = "failed", "no answer came; the write may still take effect"
                raise
            finally:
                self.steps = [sent, Step(_now_us(), None, *last)]
                ended.set()
                with suppress(CommandError):  # the supervisor's end must not hide the put's outcome
                    watching.result()
                    self._finish(finder, lambda: collect(cluster), before)

    def _finish(
        self, finder: EntryFinder, collect: Callable[[], None], before: ClusterFrame
    ) -> None:
        """Wait a little for the nodes that the answer did not need, and add the steps of all nodes."""
        began_us, ended_us = (step.at_us or 0 for step in self.steps)
        until_us = ended_us + max(LATE_US, ended_us - began_us)
        running = sum(bool(part.fresh and part.group(finder.group)) for part in before.nodes)
        is_durable = before.knobs is None or before.knobs.is_durable
        while True:
            is_late = _now_us() > until_us
            time.sleep(LOOK_S)
            collect()
            steps = [*steps_of(finder.copies, self._records, is_durable=is_durable)]
            timed = [step.step for step in steps if step.at_us is not None]
            stored = timed.count("synced") + timed.count("written")
            is_committed = any(step.step == "committed" for step in steps)
            is_lost = self.steps[-1].step == "failed" and not is_committed
            if is_late or is_lost or ("applied" in timed and stored >= running):
                break
        if len(_effective(finder.copies)) > 1:
            words = "another client has made the same put, so this one's entry is not known"
            steps = [Step(None, None, "unknown", words)]
        else:
            steps += _without_entry(finder, before, self._cluster.frame())
        self.steps = sorted([*self.steps, *steps], key=lambda step: step.at_us or inf)

    def documents(self) -> Iterator[dict[str, Any]]:
        """Yield the steps for JSON."""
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
        for each in self.documents():
            ms = "–" if each["ms"] is None else f"{each['ms']:,.2f}"
            who = NUMBERED(each["node"]) if each["node"] else "client"
            yield f"{ms:>8}  {who:<6}  {each['step']:<9}  {each['text']}"


def steps_of(
    copies: Mapping[int, Sequence[Copy]],
    records: Sequence[MessageRecord],
    *,
    is_durable: bool = True,
) -> Iterator[Step]:
    """Yield what the nodes did with the put. The records are those of its group."""
    decisive = _decisive(copies)
    stored, how = "synced", "its fsync has returned"
    if not is_durable:
        stored, how = "written", "without an fsync (--sync off): a power cut can lose it"
    having: dict[int, Copy] = {}
    for node, own in ((node, own) for node, own in copies.items() if own):
        copy = next((x for x in own if (x.index, x.term) == decisive), own[0])
        words = f"entry {copy.index} of term {copy.term}"
        sync = None
        if copy.position is not None:
            words += ", at {segment}:{byte}".format_map(place_document(copy.position))
            # An earlier sync of the same index was that of a discarded entry.
            syncs = _records_of(records, "sync", {node: copy})
            sync = syncs[-1][0] if syncs else None
        if (copy.index, copy.term) == decisive:
            having[node] = copy
        elif decisive is not None:
            words += "; another attempt was committed"
        if len(own) > 1:
            words += f"; the log has the same put {len(own)} times"
        appended_us = sync.at_us - sync.fields["took_us"] if sync else None
        yield Step(appended_us, node, "appended", words, copy)
        if copy.position is not None:
            yield Step(sync.at_us if sync else None, node, stored, how)
    if committed := {node: copy for node, copy in having.items() if copy.is_committed}:
        yield _first_step(records, "commit", committed, "committed", f"a majority has {stored} it")
    if applied := {node: copy for node, copy in having.items() if copy.effect}:
        effect = next(iter(applied.values())).effect
        words = "to its key-value store" if effect is Effect.APPLIED else f"no effect: {effect}"
        yield _first_step(records, "apply", applied, "applied", words)


def _effective(copies: Mapping[int, Sequence[Copy]]) -> set[int]:
    """Return the indexes of the entries that took effect. One put has at most one."""
    return {x.index for own in copies.values() for x in own if x.effect is Effect.APPLIED}


def _decisive(copies: Mapping[int, Sequence[Copy]]) -> tuple[int, int] | None:
    """Return index and term of the committed entry that took effect, or else of the first committed one."""
    committed = [copy for own in copies.values() for copy in own if copy.is_committed]
    best = min(committed, key=lambda x: (x.effect is not Effect.APPLIED, x.index), default=None)
    return None if best is None else (best.index, best.term)


def _records_of(
    records: Sequence[MessageRecord], kind: str, copies: Mapping[int, Copy]
) -> list[tuple[MessageRecord, int]]:
    """Return the records of a kind that cover a copy, each with its node."""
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
    """Return a step that the nodes of `copies` have all taken, for the first of them."""
    for record, node in _records_of(records, kind, copies):
        return Step(record.at_us, node, step, words)
    return Step(None, min(copies), step, words)


def _without_entry(finder: EntryFinder, before: ClusterFrame, now: ClusterFrame) -> Iterator[Step]:
    """Yield a step for each node of the group that has not shown the entry."""
    earlier = {part.node: part.process for part in before.nodes}
    for part in now.nodes:
        node, process = part.node, part.process
        if finder.copies.get(node) or (part.snapshot and not part.group(finder.group)):
            continue
        old = earlier.get(node)
        is_unchanged = old is not None and (old.state, old.starts) == (
            process.state,
            process.starts,
        )
        if node in finder.searched:
            yield Step(None, node, "missing", "it is not in its log")
        elif is_unchanged and process.state is not ProcessState.RUNNING:
            yield Step(None, node, "missing", "the node does not run")
        else:
            yield Step(None, node, "unknown", "the node has not told whether it has the entry")


def _now_us() -> int:
    return cluster_time.unix_ns() // 1000
