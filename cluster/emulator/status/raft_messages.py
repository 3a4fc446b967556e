"""Words for Raft's messages, and for what a Raft node does. The rest of the record knows no protocol."""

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


def _campaign(f: Fields) -> str:
    return f"term {f['term']}, last {f['last_index']} of term {f['last_term']}"


def _ballot(f: Fields) -> str:
    return f"term {f['term']}, {'granted' if f['granted'] else 'refused'}"


def _timeout_now(f: Fields) -> str:
    reason = reason_of(f.get("reason", Reason.REQUEST)).name.lower().replace("_", " ")
    return f"term {f['term']}, reason: {reason}"


def _append(f: Fields) -> str:
    previous = f["prev_index"]
    what = _span(previous + 1, previous + f["entries"]) if f["entries"] else "nothing"
    return (
        f"term {f['term']}, {what} after {previous} of term {f['prev_term']}, commit {f['commit']}"
    )


def _append_reply(f: Fields) -> str:
    return f"term {f['term']}, " + (f"stored to {f['index']}" if f["ok"] else "rejected")


def _sync(f: Fields) -> str:
    parts = [f"{_entries(f['entries'])} to index {f['index']}"] if f["entries"] else []
    if "term" in f:
        parts.append(f"term {f['term']}" + (f" and its vote for n{f['vote']}" if f["vote"] else ""))
    return f"syncs {', '.join(parts) or 'its log'}"


def discards(fields: Fields) -> str:
    """Say how a log is repaired: "discards 3 entries of term 3"."""
    return f"discards {_entries(fields['entries'])} of term {fields['term']}"


def _discard(f: Fields) -> str:
    return f"{discards(f)} ({_span(f['first'], f['last'])})"


_WORDS: Final[Mapping[str, tuple[str, Callable[[Fields], str]]]] = {
    "PreVote": ("", _campaign),
    "PreVoteReply": ("", _ballot),
    "Vote": ("", _campaign),
    "VoteReply": ("", _ballot),
    "TimeoutNow": ("", _timeout_now),
    "Wake": (HEARTBEATS, lambda _: ""),
    "SnapshotOffer": ("", "term {term}, to {index} of term {last_term}".format_map),
    "Append": (APPENDS, _append),
    "AppendReply": (APPENDS, _append_reply),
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
        lambda x: (
            f"ignores the {'PreVote' if 'pre' in x else 'Vote'} of n{x['candidate']} for term {x['term']}"
        ),
    ),
    "discard": ("", _discard),
    "read": (READS, "has a read at index {index}, and asks whether it still leads".format_map),
    "answer": (READS, "answers a read from its state at index {index}".format_map),
    "sync": (APPENDS, _sync),
    "commit": (APPENDS, "commits to index {index}".format_map),
    "apply": (APPENDS, "applies to index {index}, and answers".format_map),
}


def check_kinds(kinds: Iterable[str], where: str) -> None:
    """Raise `UsageError` unless `filtered` knows each word, as a kind or a family. `where` names the option."""
    families = dict.fromkeys(family for family, _ in _WORDS.values() if family)
    known = [word.lower() for word in (*_WORDS, *families, GAP)]
    for kind in kinds:
        if kind.lower() not in known:
            raise UsageError(f"{where} {kind!r} is unknown; choose from: {', '.join(known)}")


class ReadRounds:
    """Recognizes the heartbeats by which a leader confirms a read, and their replies. They are no routine."""

    def __init__(self) -> None:
        self._reads: dict[tuple[str, int | None], tuple[int, int]] = {}
        """By leader and group: the term and the number of its last round for reads."""
        self._seen: dict[tuple[str, str, int | None], tuple[int, int]] = {}
        """By link and group: those of the last heartbeat or reply. Later heartbeats repeat the number."""

    def marked(self, record: MessageRecord) -> MessageRecord:
        """Take each new record, and return it in the family of reads if it belongs there."""
        if (
            record.kind not in ("read", "Heartbeat", "HeartbeatReply")
            or "round" not in record.fields
        ):
            return record
        own = record.fields["term"], record.fields["round"]
        if record.kind == "read":
            self._reads[record.sender, record.group] = own
            return record
        link = record.sender, record.receiver, record.group
        is_first = self._seen.get(link) != own
        self._seen[link] = own
        leader = record.sender if record.kind == "Heartbeat" else record.receiver
        if not is_first or self._reads.get((leader, record.group)) != own:
            return record
        words = "do I still lead?" if record.kind == "Heartbeat" else "you still lead"
        return replace(record, family=READS, reason=f"for a read, {words}")


def describe(kind: str, fields: Fields) -> tuple[str, str]:
    """Return the family and the summary of a record. A rejected append is rare, so it has no family."""
    family, words = _WORDS[kind]
    return family if fields.get("ok", True) else "", words(fields)
