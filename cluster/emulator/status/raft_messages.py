"""One-line summaries of Raft's messages, and of what a Raft node does. The rest of the message log knows no protocol.

A *family* is a group of routine kinds, such as "heartbeats", whose records a diagram may fold into one row.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from msgspec.structs import replace

from cluster.common.exits import UsageError
from cluster.emulator.status.messages import GAP, HEARTBEATS, MessageRecord
from node.raft.cause import Reason, reason_of

APPENDS: Final = "appends"
READS: Final = "reads"
Fields = Mapping[str, Any]


def _entries(count: int) -> str:
    return "1 entry" if count == 1 else f"{count:,} entries"


def _span(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def _request_summary(fields: Fields) -> str:
    return f"term {fields['term']}, last {fields['last_index']} of term {fields['last_term']}"


def _vote_summary(fields: Fields) -> str:
    return f"term {fields['term']}, {'granted' if fields['granted'] else 'refused'}"


def _timeout_now_summary(fields: Fields) -> str:
    """Describe a TimeoutNow, with which a leader hands over: its term, and why the leader does so."""
    reason = reason_of(fields.get("reason", Reason.REQUEST)).name.lower().replace("_", " ")
    return f"term {fields['term']}, reason: {reason}"


def _append_summary(fields: Fields) -> str:
    """Describe an Append: "term 3, 8-9 after 7 of term 2, commit 6"."""
    previous = fields["prev_index"]
    entries = _span(previous + 1, previous + fields["entries"]) if fields["entries"] else "nothing"
    return f"term {fields['term']}, {entries} after {previous} of term {fields['prev_term']}, commit {fields['commit']}"


def _append_reply_summary(fields: Fields) -> str:
    """Describe an AppendReply: "term 3, stored to 9" or "term 3, rejected"."""
    result = f"stored to {fields['index']}" if fields["ok"] else "rejected"
    return f"term {fields['term']}, {result}"


def _sync_summary(fields: Fields) -> str:
    """Say what a node makes durable: entries, or its term and vote."""
    synced = []
    if fields["entries"]:
        synced.append(f"{_entries(fields['entries'])} to index {fields['index']}")
    if "term" in fields:
        vote = f" and its vote for n{fields['vote']}" if fields["vote"] else ""
        synced.append(f"term {fields['term']}{vote}")
    return f"syncs {', '.join(synced) or 'its log'}"


def discards(fields: Fields) -> str:
    """Say which conflicting entries a node removes from its log: "discards 3 entries of term 3"."""
    return f"discards {_entries(fields['entries'])} of term {fields['term']}"


def _discard_summary(fields: Fields) -> str:
    return f"{discards(fields)} ({_span(fields['first'], fields['last'])})"


_WORDS: Final[Mapping[str, tuple[str, Callable[[Fields], str]]]] = {
    "PreVote": ("", _request_summary),
    "PreVoteReply": ("", _vote_summary),
    "Vote": ("", _request_summary),
    "VoteReply": ("", _vote_summary),
    "TimeoutNow": ("", _timeout_now_summary),
    "Wake": (HEARTBEATS, lambda _: ""),
    "SnapshotOffer": ("", "term {term}, to {index} of term {last_term}".format_map),
    "Append": (APPENDS, _append_summary),
    "AppendReply": (APPENDS, _append_reply_summary),
    "Heartbeat": (HEARTBEATS, "term {term}, commit {commit}".format_map),
    "HeartbeatReply": (HEARTBEATS, "term {term}, commit {commit}".format_map),
    "NodeBeat": (HEARTBEATS, lambda _: ""),
    "ReadIndex": (READS, "term {term}".format_map),
    "ReadIndexReply": (READS, "term {term}, index {index}".format_map),
    "SnapshotFetch": ("snapshots", "of {index}, from byte {offset:,}".format_map),
    "SnapshotPart": ("snapshots", "of {index}, {bytes:,} of {size:,} bytes".format_map),
    "LogSync": ("snapshots", "to {index} of term {last_term}".format_map),
    "LogSyncReply": ("snapshots", "to {index} of term {last_term}".format_map),
    "Parcel": ("parcels", "{bytes:,} bytes".format_map),
    "Relay": ("relays", "{bytes:,} bytes".format_map),
    "RelayReply": ("relays", "{bytes:,} bytes".format_map),
    "timeout": ("", "times out in term {term}".format_map),
    "elected": ("", "leads term {term}".format_map),
    "ignore": (
        "",
        lambda fields: (
            f"ignores the {'PreVote' if 'pre' in fields else 'Vote'} of n{fields['candidate']} for term {fields['term']}"
        ),
    ),
    "discard": ("", _discard_summary),
    "read": (READS, "has a read at index {index}, and asks whether it still leads".format_map),
    "answer": (READS, "answers a read from its state at index {index}".format_map),
    "sync": (APPENDS, _sync_summary),
    "commit": (APPENDS, "commits to index {index}".format_map),
    "apply": (APPENDS, "applies to index {index}, and answers".format_map),
}


def check_kinds(kinds: Iterable[str], where: str) -> None:
    """Raise `UsageError` unless each word is a kind or a family of messages. `where` names the option for the error."""
    families = dict.fromkeys(family for family, _ in _WORDS.values() if family)
    known = [word.lower() for word in (*_WORDS, *families, GAP)]
    for kind in kinds:
        if kind.lower() not in known:
            raise UsageError(f"{where} {kind!r} is unknown; choose from: {', '.join(known)}")


class ReadRounds:
    """Finds the heartbeats, and their replies, by which a leader confirms that it still leads before it answers a read.

    A *round* is the number that the leader gives such a check. Its heartbeats and their replies carry that number.
    """

    def __init__(self) -> None:
        self._reads: dict[tuple[str, int | None], tuple[int, int]] = {}
        """By leader and group: the term and the number of its last round for reads."""
        self._seen: dict[tuple[str, str, int | None], tuple[int, int]] = {}
        """By sender, receiver and group: the term and round of the last heartbeat or reply. Later ones repeat the round."""

    def marked(self, record: MessageRecord) -> MessageRecord:
        """Return the record, moved into the family of reads if it is a heartbeat or reply that confirms a read.

        That is the first heartbeat or reply on each link that carries the round of the leader's last read. So pass
        every record, in order.
        """
        if (
            record.kind not in ("read", "Heartbeat", "HeartbeatReply")
            or "round" not in record.fields
        ):
            return record
        term_and_round = record.fields["term"], record.fields["round"]
        if record.kind == "read":
            self._reads[record.sender, record.group] = term_and_round
            return record
        link = record.sender, record.receiver, record.group
        is_first = self._seen.get(link) != term_and_round
        self._seen[link] = term_and_round
        leader = record.sender if record.kind == "Heartbeat" else record.receiver
        if not is_first or self._reads.get((leader, record.group)) != term_and_round:
            return record
        words = "do I still lead?" if record.kind == "Heartbeat" else "you still lead"
        return replace(record, family=READS, reason=f"for a read, {words}")


def describe(kind: str, fields: Fields) -> tuple[str, str]:
    """Return the family and the summary of a record. A rejected append gets no family, so that it is never folded away."""
    family, summarize = _WORDS[kind]
    if not fields.get("ok", True):
        family = ""
    return family, summarize(fields)
