"""`raftdeck kv put --explain`: the steps of one write, from what the nodes record while somebody watches."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from math import inf
from typing import Any, Final, NamedTuple

from cluster.client.types import IndefiniteError
from cluster.common.exits import CommandError, UsageError
from cluster.common.names import NUMBERED
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.messages import MessageRecord, merged
from cluster.emulator.supervisor.control import LEASE_S, MessageFeed
from cluster.operate.wal_table import shown
from dashboard.sources.entry_finder import Copy, EntryFinder
from node.kv.outcomes import Outcome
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
        """Raise `UsageError` if the WALs cannot be read."""
        if cluster.spec.on:
            raise UsageError("--explain reads the WALs, which are on other hosts; leave it out")
        self.steps: list[Step] = []
        """In the order of time, when `follow` has ended."""
        self._cluster, self._key, self._value = cluster, key, value
        self._records: list[MessageRecord] = []
        self._is_durable = True

    def follow(self, put: Callable[[], Outcome]) -> Outcome:
        """Make the put. There are steps even if it raises an error."""
        cluster, ended = self._cluster, threading.Event()
        cluster.messages(watch_s=LEASE_S)
        before = cluster.frame()
        self._is_durable = before.knobs is None or before.knobs.is_durable
        finder = EntryFinder(cluster.spec.data_dir, before, self._key, self._value)
        with MessageFeed(cluster.run_dir) as feed, ThreadPoolExecutor(1) as pool:
            sent = Step(_now_us(), None, "sent", f"put {shown(self._key)} = {shown(self._value)}")

            def collect() -> None:
                deeds = (x for x in feed.take() if x.kind in _DEEDS and x.group == finder.group)
                new = [x for x in deeds if x.at_us >= (sent.at_us or 0)]
                self._records = merged(self._records, new)

            def watch() -> None:
                while not ended.wait(LOOK_S):
                    collect()

            watching, last = pool.submit(watch), ("failed", "the error below says why")
            try:
                outcome = put()
                last = "answered", f"revision {outcome.revision}"
                return outcome
            except IndefiniteError, KeyboardInterrupt:
                last = "failed", "no answer came; the write may still take effect"
                raise
            finally:
                ends = [sent, Step(_now_us(), None, *last)]
                ended.set()
                self.steps = ends
                with suppress(CommandError):  # the supervisor's end must not hide the put's outcome
                    watching.result()
                    self._finish(finder, collect, ends)

    def _finish(self, finder: EntryFinder, collect: Callable[[], None], ends: list[Step]) -> None:
        """Wait a little for the nodes that the answer did not need."""
        began_us, ended_us = (step.at_us or 0 for step in ends)
        is_answered = ends[-1].step == "answered"
        until_us = ended_us + max(LATE_US, ended_us - began_us) * is_answered
        while True:
            is_late = _now_us() > until_us
            time.sleep(LOOK_S)
            collect()
            copies = {node: copy for node in finder.starts if (copy := finder.look(node))}
            steps = [*ends, *steps_of(copies, self._records, is_durable=self._is_durable)]
            done = [step.step for step in steps]
            stored = done.count("synced") + done.count("written")
            if is_late or ("applied" in done and stored == len(finder.starts)):
                break
        for part in self._cluster.frame().nodes:
            if part.node not in copies and (part.group(finder.group) or not part.snapshot):
                why = "it is not in its WAL yet" if part.snapshot else "the node does not run"
                steps.append(Step(None, part.node, "missing", why))
        self.steps = sorted(steps, key=lambda step: step.at_us or inf)

    def documents(self) -> Iterator[dict[str, Any]]:
        """Yield the steps for JSON."""
        for at_us, node, step, words, copy in self.steps:
            ms = None if at_us is None else (at_us - (self.steps[0].at_us or 0)) / 1000
            document = {"ms": ms, "node": node, "step": step, "text": words}
            if copy is not None:
                document |= {"index": copy.index, "term": copy.term} | place_document(copy.position)
            yield document

    def lines(self) -> Iterator[str]:
        """Yield the steps as a table."""
        yield f"{'MS':>8}  {'WHO':<6}  STEP"
        for each in self.documents():
            ms = "–" if each["ms"] is None else f"{each['ms']:,.2f}"
            who = NUMBERED(each["node"]) if each["node"] else "client"
            yield f"{ms:>8}  {who:<6}  {each['step']:<9}  {each['text']}"


def steps_of(
    copies: Mapping[int, Copy], records: Sequence[MessageRecord], *, is_durable: bool = True
) -> Iterator[Step]:
    """Yield what the nodes did with their copies. The records are those of the entry's group."""
    deeds = [
        (record, node)
        for record in records
        for node, copy in copies.items()
        if record.sender == NUMBERED(node)
        and 0 <= record.fields["index"] - copy.index < record.fields["entries"]
    ]
    # An earlier sync of the same index was that of a discarded entry.
    syncs = {node: record for record, node in deeds if record.kind == "sync"}
    committed = {(copies[n].index, copies[n].term) for x, n in deeds if x.kind == "commit"}
    stored, how = "synced", "its fsync has returned"
    if not is_durable:
        stored, how = "written", "without an fsync (--sync off): a power cut can lose it"
    for node, copy in copies.items():
        place = "{segment}:{byte}".format_map(place_document(copy.position))
        sync = syncs.get(node)
        at_us = sync.at_us - sync.fields["took_us"] if sync else None
        words = f"entry {copy.index} of term {copy.term}, at {place}"
        if committed and (copy.index, copy.term) not in committed:
            words += "; another attempt was committed"
        yield Step(at_us, node, "appended", words, copy)
        if sync is not None:
            yield Step(sync.at_us, node, stored, how)
    for kind, step, words in (
        ("commit", "committed", f"a majority has {stored} it"),
        ("apply", "applied", "to the leader's key-value store"),
    ):
        yield from [Step(x.at_us, node, step, words) for x, node in deeds if x.kind == kind][:1]


def _now_us() -> int:
    return cluster_time.unix_ns() // 1000
