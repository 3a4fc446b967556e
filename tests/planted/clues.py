"""Where the simulator finds each planted bug, and what it says then.

A change of the plans, or of what the product sends and writes, gives a seed another story. Tests
then search other seeds for the same finding; `table.py` tells where the search ends today.
"""

from typing import NamedTuple


class Clue(NamedTuple):
    """The seed to begin with, and an expression that matches the finding."""

    seed: int
    finding: str


CLUES = {
    "vote not persisted": Clue(5, "promise is durable: node . votes"),
    "ack before fsync": Clue(1, "(promise|ack) is durable"),
    "commit of an older term": Clue(4, "commit by own term"),
    "unconditional truncation": Clue(1, "committed is kept"),
    "commit beyond the verified prefix": Clue(13, "state machine safety"),
    "read without a round": Clue(35, "OracleError"),
    "duplicate apply": Clue(2, "exactly-once: duplicated"),
    "leader counts its last index": Clue(1, "commit on a quorum"),
    "ack overtakes its fsync": Clue(1, "ack is durable"),
    "vote for an older log": Clue(4, "leader completeness"),
    "half is a majority": Clue(1, "commit on a quorum"),
    "old voters do not count": Clue(4, "commit on a quorum"),
    "fsync skipped": Clue(1, "refuses a disk that nobody damaged"),
    "directory not synced": Clue(1, "refuses a disk that nobody damaged"),
    "refusals do not move the probe": Clue(1, "(Liveness|Outage)Error"),
    "failed fsync is forgotten": Clue(2, "commit on a quorum"),
    "sessions lost in a snapshot": Clue(3, "state machine safety"),
    "closed session begins anew": Clue(3, "OracleError: a replica"),
    "leader clings to its lead": Clue(51, "(Liveness|Outage)Error"),
    "slow fetch begins anew": Clue(14, "makes no progress with the snapshot"),
    "batches read back unchecked": Clue(157, "state machine safety"),
    "corruption taken for a torn tail": Clue(2, "recovery: node . found"),
    "damaged snapshot believed": Clue(131, "starts from what has rotted"),
    "wiped node begins anew": Clue(3, "begins anew: what it promised is forgotten"),
    "lost log begun anew": Clue(22, "begins anew: what it promised is forgotten"),
    "identity not checked": Clue(10, "starts from another node's directory"),
    "short write counts as whole": Clue(13, "refuses a disk that nobody damaged"),
    "read rounds begin anew": Clue(38, "kind='get'.* was acknowledged before"),
    "session id is its index": Clue(54, "exactly-once: lost|acknowledged, and at"),
    "lower life ignored for good": Clue(4, "(Liveness|Outage)Error"),
    "broken connection ends the promise": Clue(34, "lease is protected"),
    "leases run on the leader's clock": Clue(7, "Expiry.*too early"),
    "idle leader tells no time": Clue(4, r"clients \[\] wait.*a lease does not expire"),
    "renewal is ignored": Clue(7, "OracleError"),
    "read before the term commits": Clue(16, "OracleError"),
    "read before it is applied": Clue(1, "OracleError"),
    "torn tail is kept": Clue(118, "refuses a disk that nobody damaged"),
    "late completion accepted": Clue(112, "AssertionError: .*persisted"),
    "votes compared by index": Clue(333, "leader completeness"),
    "the leader's pre-vote ends a promise": Clue(42, "lease is protected"),
    "a restart forgets its promise": Clue(7, "lease is protected"),
}
"""Bugs of the core, of damaged disks, of earlier lives and of leases, found by seeds."""

CRASH_POINT_CLUES = {
    "release before the checkpoint": Clue(8, "entries .* are missing"),
    "reuse before the release": Clue(70, "entries .* are missing"),
    "copy counts when queued": Clue(10, "entries .* are missing|log of n"),
    "snapshot renamed without a directory sync": Clue(0, "the snapshot is missing"),
    "snapshot believed before it is durable": Clue(59, "which is after the end of this snapshot"),
    "old snapshots removed first": Clue(14, "the snapshot is missing"),
    "names of snapshots believed at a start": Clue(271, "which is after the end of this snapshot"),
    "checkpoint without the vote": Clue(0, "recovery: node . found"),
}
"""Bugs of the storage, found by crash points."""
