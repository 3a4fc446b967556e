"""The ids of sessions and leases. They do not repeat, even if the cluster goes back in time.

A log index alone is not enough. After a restore, the cluster uses the indexes above its copy a second time,
while clients still hold the ids from the first time. So an id is a hash of something that the client never
uses twice:

    session    the nonce in its open_session entry, and the index of that entry
    lease      the session and the sequence number of its grant

The index makes a delayed copy of an open_session harmless: it opens another session, not the closed one.

An open_session without a nonce gets its index as the id, and so do the leases of that session. Logs from
before the nonce have only such entries. All hashed ids are above all indexes, so the two kinds never meet.

Other numbers must also stay unique across a restart or a restore, because messages and clients outlive both:

* A term is durable before any message depends on it. A restore can repeat a term, but it stops every process.
* Read rounds, heartbeat rounds and calls count up from the start time of their process (`node.transport.incarnations`).
* A reply returns on the connection of its request, so a request id ends with either process.
* The ids of clusters, partitions, producers and Percolator transactions are random, and so are group members' names.
* A partition's epoch is a term, so it also records when it opened (`node.dlog.epochs`).
* Transactional epochs and numbers jump ahead to the clock (`cluster.client.dlog.transactions`).
* A client never lowers its sequence number. If a restored cluster lacks its session, it opens a new one.
* If a restore breaks a producer's sequence, the producer begins a new epoch.
* A group member's commit compares both the number and the members of its generation.
* A client that chooses its own lease id must keep it unique, as in etcd. A watch id ends with its gRPC stream.
* A snapshot's index and offset name bytes and not a request, so a late part is as good as a new one.
* An `AppendReply` names an entry by term and index, and what it reports as durable stays durable.
* A relayed reply carries the incarnation of the relaying process (`node.transport.forwarding`).
* Snowflake ids contain the clock, and a mark fences the previous holder of their number (`node.dlog.ids`).

Heartbeats between nodes and replies to pre-votes need no number, because no read or commit depends on them.
Revisions and offsets do repeat after a restore.
"""

import struct
from hashlib import blake2b
from typing import Final

_HASH_BITS: Final = 61
"""With 10,000 open sessions, an id from before a restore is one of theirs once in 2 × 10^14 times."""
HASHED_ID_MIN: Final = 1 << 62
"""Hashed ids are below 2^62 + 2^61, so they fit into etcd's signed 64 bits."""
_U64: Final = struct.Struct("<Q")


def session_id(nonce: bytes, index: int) -> int:
    """Return the id of the session that the entry at `index` opens."""
    return _hashed(nonce, index) if nonce else index


def lease_id(session: int, seq: int, index: int) -> int:
    """Return the id of the lease that the entry at `index` grants, unless its client chose one."""
    return _hashed(_U64.pack(session), seq) if session >= HASHED_ID_MIN else index


def _hashed(owner: bytes, number: int) -> int:
    """Return the id that results from `owner` and `number`. It is at least HASHED_ID_MIN."""
    digest = blake2b(owner + _U64.pack(number), digest_size=_U64.size).digest()
    return HASHED_ID_MIN + int.from_bytes(digest, "little") % (1 << _HASH_BITS)
