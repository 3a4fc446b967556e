"""The consistency check of an Append, which keeps the Log Matching Property (Raft §5.3)."""

import msgspec

from node.raft.log_view import LogView
from node.raft.messages import Append
from node.raft.types import Batch, Index, Term


class Accepted(msgspec.Struct, frozen=True):
    """Our log matches the leader's at the previous entry.

    It now matches the leader's log up to `verified`. `new` are the batches that we lack.
    `truncate_from` is set only if our log has conflicting entries.
    """

    verified: Index
    truncate_from: Index | None
    new: tuple[Batch, ...]


class Refused(msgspec.Struct, frozen=True):
    """Our log does not contain (prev_index, prev_term). The leader may continue at the hint."""

    hint_index: Index
    hint_term: Term


def check_append(log: LogView, commit: Index, message: Append) -> Accepted | Refused | None:
    """Compare an Append from the current leader with our log, and return what to truncate and append.

    Return `Refused` if our log lacks the entry before the batches, and None if the batches have a gap or impossible
    terms. Matching entries are never removed, because a delayed Append may end before our log does. Committed entries
    count as matching.
    """
    if message.prev_index > commit and not log.matches(message.prev_index, message.prev_term):
        # The logs differ at `prev_index`. Hint at our last entry before it that may still match.
        below = min(message.prev_index - 1, log.last_index)
        return Refused(*log.hint_for(below, message.prev_term))
    verified = message.prev_index
    term = message.prev_term
    truncate_from: Index | None = None
    new: list[Batch] = []
    for batch in message.batches:
        assert isinstance(batch, Batch), "an incoming Append carries bytes"
        meta = batch.meta
        # Each batch must follow the previous one directly. Terms never fall, and never exceed the leader's term.
        if meta.base_index != verified + 1 or not term <= meta.term <= message.term:
            return None
        verified = meta.last_index
        term = meta.term
        if new:  # all batches after the first new one are new too
            new.append(batch)
        elif verified > commit and not _holds(log, meta.base_index, meta.term):
            if meta.base_index <= log.last_index:  # our log has another entry there
                truncate_from = meta.base_index
            new.append(batch)
    return Accepted(verified, truncate_from, tuple(new))


def _holds(log: LogView, base_index: Index, term: Term) -> bool:
    """Tell whether the log contains the batch (term, base_index). That pair identifies it."""
    local = log.batch_of(base_index)
    return local is not None and local.base_index == base_index and local.term == term
