"""Words for Raft's messages, and for what a Raft node does. The rest of the record knows no protocol."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from cluster.system.exits import UsageError
from cluster.view.messages import GAP, HEARTBEATS

APPENDS: Final = "appends"
Fields = Mapping[str, Any]


def _entries(count: int) -> str:
    return "1 entry" if count == 1 else f"{count:,} entries"


def _span(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def _campaign(f: Fields) -> str:
    return f"term {f['term']}, last {f['last_index']} of term {f['last_term']}"


def _ballot(f: Fields) -> str:
    return f"term {f['term']}, {'granted' if f['granted'] else 'refused'}"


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
    "TimeoutNow": ("", "term {term}".format_map),
    "SnapshotOffer": ("", "term {term}, to {index} of term {last_term}".format_map),
    "Append": (APPENDS, _append),
    "AppendReply": (APPENDS, _append_reply),
    "Heartbeat": (HEARTBEATS, "term {term}, commit {commit}".format_map),
    "HeartbeatReply": (HEARTBEATS, "term {term}, commit {commit}".format_map),
    "NodeBeat": (HEARTBEATS, lambda _: ""),
    "ReadIndex": ("reads", "term {term}".format_map),
    "ReadIndexReply": ("reads", "term {term}, index {index}".format_map),
    "SnapshotFetch": ("snapshots", "of {index}, from byte {offset:,}".format_map),
    "SnapshotPart": ("snapshots", "of {index}, {bytes:,} of {size:,} bytes".format_map),
    "LogSync": ("snapshots", "to {index} of term {last_term}".format_map),
    "LogSyncReply": ("snapshots", "to {index} of term {last_term}".format_map),
    "Parcel": ("parcels", "{bytes:,} bytes".format_map),
    "Relay": ("relays", "{bytes:,} bytes".format_map),
    "RelayReply": ("relays", "{bytes:,} bytes".format_map),
    "timeout": ("", "times out in term {term}".format_map),
    "elected": ("", "leads term {term}".format_map),
    "ignore": ("", "ignores the Vote of n{candidate} for term {term}".format_map),
    "discard": ("", _discard),
    "sync": (APPENDS, _sync),
    "commit": (APPENDS, "commits to index {index}".format_map),
}


def check_kinds(kinds: Iterable[str], where: str) -> None:
    """Raise `UsageError` unless `filtered` knows each word, as a kind or a family. `where` names the option."""
    families = dict.fromkeys(family for family, _ in _WORDS.values() if family)
    known = [word.lower() for word in (*_WORDS, *families, GAP)]
    for kind in kinds:
        if kind.lower() not in known:
            raise UsageError(f"{where} {kind!r} is unknown; choose from: {', '.join(known)}")


def describe(kind: str, fields: Fields) -> tuple[str, str]:
    """Return the family and the summary of a record. A rejected append is rare, so it has no family."""
    family, words = _WORDS[kind]
    return family if fields.get("ok", True) else "", words(fields)
