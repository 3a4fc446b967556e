"""What the name of each anomaly means, for a reader who meets it for the first time."""

from typing import Final

_UNEXPECTED: Final = "An answer contains something that no client had sent."
_REFUSED: Final = "A request got an error that promises no effect, and took effect anyway."
MEANINGS: Final = {
    "lost": "The system acknowledged a write or showed it to a read, and later reads do not have it.",
    "lost-write": "A record was acknowledged, but polls skip its offset.",
    "unexpected": _UNEXPECTED,
    "invented": _UNEXPECTED,
    "unwritten": _UNEXPECTED,
    "failed-add": _REFUSED,
    "failed-send": _REFUSED,
    "duplicate": "Something that must occur once occurred twice.",
    "wrong-refusal": "A compare-and-set reported another value, although the key held the expected one.",
    "stale": "An answer shows an old state, although a newer one was confirmed before the request began.",
    "not-linearizable": "No order of the operations explains every answer and respects real time.",
    "inconsistent-reads": "Reads disagree about the order in which elements were added.",
    "out-of-bounds": "A read is below the acknowledged additions, or above all that were tried.",
    "wrong-sum": "The counter ends with a value that the additions cannot give: some were lost or repeated.",
    "wrong-total": "The balances do not add up: a read saw half a transfer, or half of one was lost.",
    "negative-balance": "A transfer took more than its account had.",
    "missing-account": "A read does not show the same accounts as the others.",
    "two-holders": "A client wrote under a lock after a later holder had written.",
    "double-grant": "The server granted a lock that another client still held.",
    "old-token": "A holder's fencing token is not above that of an earlier holder.",
    "missing-event": "A watcher was not told of a change in the range that it watched.",
    "wrong-revision": "Each write must have one revision of its own, above all earlier ones.",
    "wrong-previous": "An event names a previous value that its key did not have.",
    "out-of-order": "A reader got records or events in another order than they were stored.",
    "inconsistent-offsets": "Two different records have the same offset, so one has replaced the other.",
    "nonmonotonic-send": "A client's later record got a lower offset than its earlier one.",
    "nonmonotonic-poll": "A poll returned offsets that do not rise from the one that it asked for.",
    "poll-skip": "A poll left out a record that another poll returned.",
    "commit-ahead": "The committed offset of a key is higher than any that a client committed.",
    "wrong-echo": "A reply has another payload than its request.",
    "unanswered": "A request got no answer, although no fault took effect.",
    "unavailable": "Fewer requests were served than the test demands.",
    "not-supported": "The node refuses every request of a type that the workload needs.",
    "malformed reply": "A reply does not have the form that its request calls for.",
    "G0": "Dirty write: transactions overwrote each other's writes in a cycle.",
    "G1a": "Aborted read: a transaction read what a failed transaction wrote.",
    "G1b": "Intermediate read: a transaction read a value from the middle of another one.",
    "G1c": "Circular information flow: transactions saw each other's writes in a cycle.",
    "G-single": "Read skew: a transaction missed a write of another, although it must come after that one.",
    "G-nonadjacent": "A cycle of missed writes, none of which follows another. Snapshot isolation forbids it.",
    "G2": "Write skew: transactions missed each other's writes, so none of them can come first.",
    "cycle": "The dependencies of these transactions have a cycle, so none of them can come first.",
    "internal": "A transaction contradicts its own earlier steps.",
    "incompatible-order": "Two reads of a list disagree about its order, so a write was lost or moved.",
    "lost-update": "Two operations changed the same state, so one has overwritten the other unseen.",
    "write-conflict": "Two overlapping transactions wrote the same key, and both committed.",
    "no-order": "No serial order of the transactions explains every read.",
}


def meaning_of(name: str) -> str:
    """Return a sentence for the name of an anomaly; empty for one that a user has named."""
    if (plain := name.removesuffix("-realtime")) != name and plain in MEANINGS:
        return f"{MEANINGS[plain]} The cycle needs real time, so only strict serializability forbids it."
    return MEANINGS.get(name, "")
