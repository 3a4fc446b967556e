"""A write from the dashboard on its way to the commit: which records carry it, and its progress in words.

A record is a message, or a step within a node. A record of kind `GAP` stands for records that were dropped.
The page folds routine records of one `family` into a single line; a record without a family is never folded.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from msgspec.structs import replace

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import GAP, MessageRecord, merged
from cluster.emulator.status.raft_messages import APPENDS
from dashboard.presenter.text import duration
from node.status.metrics import GroupSnapshot

CLIENT: Final = "you"
TIMES_MAX: Final = 5
"""With more copies, there is no room for the time of each."""
_PUT: Final = -1
_ANSWER: Final = -2
"""The numbers of the client's own two records."""
_STEPS: Final = ("AppendReply", "sync", "commit")


@dataclass(frozen=True, slots=True)
class Write:
    """What the client knows of its write. `index` is 0 until the entry is seen in the log of `leader`."""

    text: str
    began_us: int
    group: int = 0
    leader: int = 0
    index: int = 0
    term: int = 0
    ended_us: int | None = None
    answer: str = ""
    error: str = ""


def carriers(records: Sequence[MessageRecord], write: Write) -> list[MessageRecord]:
    """Return the records that carry a write: its Appends, and each node's first sync, reply and commit that include it.

    Their family is cleared, so that the page shows each one. After a gap, a node's true first record may be missing.
    Then only a record without a family counts, such as one that the caller has kept from an earlier call.
    """
    if not write.index:
        return []
    found: dict[object, MessageRecord] = {}
    with_gap: set[str] = set()  # names of nodes; "" stands for all
    for record in records:
        if record.at_us < write.began_us or record.group not in (None, write.group):
            continue
        kind = record.kind
        fields = record.fields
        if kind == GAP and (record.sender or fields.get("family") == APPENDS):
            with_gap.add(record.sender)
        elif kind == "Append" and 0 < write.index - fields["prev_index"] <= fields["entries"]:
            found[record.sequence] = record  # its entries include the write's index
        elif kind in _STEPS and fields.get("ok", True):
            entries_after = fields.get("index", 0) - write.index
            if entries_after < 0:
                continue
            if kind == "sync":  # a sync names its range of entries, so a gap does not matter
                is_first = entries_after < fields["entries"]
            else:
                is_first = not record.family or with_gap.isdisjoint(("", record.sender))
            if is_first:
                found.setdefault((kind, record.sender), record)
    return [replace(record, family="") for record in found.values()]


def with_write(
    records: Sequence[MessageRecord], write: Write, now_ms: int
) -> tuple[list[MessageRecord], frozenset[int]]:
    """Return `records` with the client's request and answer added, and the write's `carriers` unfolded, up to `now_ms`.

    Also return the sequence numbers of all these records, so that the page can highlight them.
    """
    added = carriers(records, write)
    leader = f"n{write.leader}" if write.leader else ""
    put = MessageRecord(sequence=_PUT, at_us=write.began_us, kind="Put", sender=CLIENT)
    if leader:
        added.append(replace(put, receiver=leader, summary=write.text, fate="delivered"))
    else:
        added.append(replace(put, summary=f"put {write.text}"))
    if write.ended_us is not None and write.answer and leader:
        # The answer is a copy of the request, in the opposite direction.
        reply = replace(added[-1], sender=leader, receiver=CLIENT, summary=write.answer)
        added.append(replace(reply, sequence=_ANSWER, at_us=write.ended_us, kind="PutReply"))
    added = [record for record in added if record.unix_ms <= now_ms]
    return merged(records, added), frozenset(record.sequence for record in added)


def progress(records: Sequence[MessageRecord], write: Write, frame: ClusterFrame) -> str:
    """Describe how far a write has come at the time of `frame`; empty if it had not begun.

    For example: "put x=1: entry 7 of term 2 · stored on n1 +1 ms, n2 +2 ms · committed +2 ms · answered +3 ms".
    """
    if frame.unix_ms < write.began_us // 1000:
        return ""

    def after(at_us: int | None) -> str:
        """Format a time relative to the write's start: " +3 ms"."""
        return "" if at_us is None else f" +{duration((at_us - write.began_us) / 1000)}"

    has_ended = write.ended_us is not None and write.ended_us // 1000 <= frame.unix_ms
    outcome = write.error or f"answered{after(write.ended_us)}"
    if not write.index:
        waiting = "in no leader's log yet (a client's first write opens a session before it)"
        return f"put {write.text}: {outcome if has_ended else waiting}"
    carrying = carriers(records, write)
    times = {(record.kind, record.sender): record.at_us for record in carrying}
    states = {
        f"n{node_frame.node}": state
        for node_frame in frame.nodes
        if (state := node_frame.group(write.group))
    }
    with_entry = {name: state for name, state in states.items() if _has(state, write)}
    stored_on = {name for name, state in with_entry.items() if state.durable >= write.index}
    stored_on |= (
        _proven_copies(carrying, write) - states.keys()
    )  # a node that is down has no status
    omits_times = len(stored_on) > TIMES_MAX
    stored = [
        name + after(None if omits_times else times.get(("sync", name)))
        for name in sorted(stored_on, key=lambda name: (len(name), name))
    ]
    steps = [f"entry {write.index:,} of term {write.term}"]
    steps.append(f"stored on {', '.join(stored)}" if stored else "not stored")
    is_committed = any(state.commit >= write.index for state in with_entry.values())
    if is_committed or (has_ended and write.answer):
        # The commit precedes the answer, so a later commit record does not tell when the entry was committed.
        latest_us = write.ended_us if write.answer and write.ended_us else inf
        commits = (
            at_us for (kind, _), at_us in times.items() if kind == "commit" and at_us <= latest_us
        )
        steps.append(f"committed{after(min(commits, default=None))}")
    elif any(state.commit >= write.index for state in states.values()):
        steps.append("another entry was committed in its place")
    else:
        steps.append(f"not committed (needs {frame.quorum(write.group)})")
    steps.append(outcome if has_ended else "not answered")
    return f"put {write.text}: {' · '.join(steps)}"


def _proven_copies(carrying: Sequence[MessageRecord], write: Write) -> set[str]:
    """Return the nodes that have stored the entry according to its `carriers`.

    The leader counts if it has synced. A follower counts if it has acknowledged the entry in the entry's term.
    """
    return {
        record.sender
        for record in carrying
        if (record.kind == "AppendReply" and record.fields["term"] == write.term)
        or (record.kind == "sync" and record.sender == f"n{write.leader}")
    }


def _has(state: GroupSnapshot, write: Write) -> bool:
    """Tell whether a node's log has the write's entry: one with the same index and term.

    A status has only the terms of the newest entries. An entry that is older than those is assumed to match.
    """
    # `state.log` alternates the first index and the term of each run of entries with one term.
    runs = zip(state.log[::2], state.log[1::2], strict=True)
    terms = [term for first, term in runs if first <= write.index]
    return state.last >= write.index and (not terms or terms[-1] == write.term)
