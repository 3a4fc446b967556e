"""Limits that several parts of a node and its clients share, each with its calculation.

Every queue, batch, frame and table has a limit. One that only a single file needs is declared in
that file.
"""

from typing import Final

KIB: Final = 1 << 10
MIB: Final = 1 << 20

# --- one operation --------------------------------------------------------------------

KEY_BYTES_MAX: Final = 4 * KIB
"""Longest key. It fits the u16 of the entry layout, and 4,096 such keys fit into 16 MiB."""

VALUE_BYTES_MAX: Final = 4 * MIB
"""Longest value, longest expected value of a CAS, and maximum size of the operations in a batch."""

ENTRY_BYTES_MAX: Final = 8 * MIB
"""Longest entry, which is also the maximum size of a request. 32 header + 4 KiB key + 4 MiB value fit.
A CAS whose expected and new value are both at the limit (8 MiB + 4,128 bytes) does not.
"""

BATCH_OPERATIONS_MAX: Final = 1_024
"""Operations in one atomic batch. At 1 µs each they take 1 ms; a turn has 5 ms."""

# --- write requests -------------------------------------------------------------------

ENTRIES_PER_REQUEST_MAX: Final = 8_192
"""Entries in one request. At 2 µs each they take 16 ms, spread over several turns. A client sends up
to 4,096.
"""

REQUEST_BYTES_MAX: Final = 8 * MIB
"""Size of the entries in one request. Equal to `ENTRY_BYTES_MAX`, so that any entry can be sent."""

REQUESTS_IN_FLIGHT_MAX: Final = 32
"""Writes, and also reads, that a client sends ahead to a slow group. An operation then waits for 1/64 of its latency."""

BATCH_BYTES_TARGET: Final = 1 * MIB
"""The leader closes a batch at this size. One request may be larger, so a batch has at most
REQUEST_BYTES_MAX + 4 × ENTRIES_PER_REQUEST_MAX (32 KiB of lengths).
"""

JOIN_BYTES_MAX: Final = 128 * KIB
"""A larger request becomes a batch of its own. An additional batch costs three nodes 100 µs, less than
copying the request. Its frame goes to the followers unchanged.
"""

BATCH_ENTRIES_MAX: Final = 16_384
"""Entries in one batch: two full requests. At 2 to 3 µs each they take 50 ms, which is a heartbeat
interval. Without this limit a batch could have 262,144 empty entries of 4 bytes.
"""

BATCH_BODY_BYTES_MAX: Final = REQUEST_BYTES_MAX + 4 * BATCH_ENTRIES_MAX
"""Largest body of a batch, also after decompression: a full request and the maximum number of lengths."""

CLUSTER_ID_BYTES: Final = 16
"""A cluster id is a random 128-bit number."""

REQUEST_HEADER_BYTES_MAX: Final = 128
"""Part 0 of a request: array 1 + version 1 + kind 1 + id 9 + cluster id 18 + group 5 + extra 5
= 40 bytes, with room to grow."""

# --- sessions -------------------------------------------------------------------------

SINGLE_WRITES_MAX: Final = 256
"""Outcomes that a group keeps of writes without a session."""
SESSIONS_MAX: Final = 4_096
"""Sessions of one group. A new one replaces the least recently used."""

REPLIES_PER_SESSION_MAX: Final = 16_384
"""Replies kept per session, and the widest range of unanswered sequence numbers that a client may use:
4 requests of 4,096 operations, the default window of a client.
"""

REPLY_BYTES: Final = 200
"""Approximate memory of a kept reply without its detail."""

DETAIL_BYTES_MAX: Final = 4 * KIB
"""Longest detail of an outcome (the current value after a failed CAS). Longer ones are cut. Otherwise
4,096 conflicts could make a reply of 16 GiB, which would also stay in the session table.
"""

REPLY_DETAILS_BYTES_MAX: Final = 16 * MIB
"""Details kept per session: one request with 4,096 conflicts of the longest detail. Then the session
forgets the oldest answers that have a detail.
"""

REPLIES_BYTES_MAX: Final = 200 * MIB
"""Replies kept by all sessions of one group, with details: 2^20 without details (64 clients with the
widest range), or 10 clients at both limits (3.1 + 16 MiB). Then the least recently used session is
deleted.
"""

WRITE_DETAILS_BYTES_MAX: Final = 64 * MIB
"""All details in one write reply: 8,192 × (4 KiB + 5 + 8 + 1) = 32.1 MiB, and RESULTS_BYTES_MAX."""

# --- etcd's model ---------------------------------------------------------------------

RESULT_BYTES_MAX: Final = 8 * MIB
"""The result of a write, with the items that it returns. A session keeps it, as a detail."""

RESULTS_BYTES_MAX: Final = 24 * MIB
RESULT_BYTES_MIN: Final = DETAIL_BYTES_MAX
"""When the results of a batch have taken RESULTS_BYTES_MAX, each further one may only be so large."""

ITEM_BYTES: Final = 48
"""What an item takes in a reply besides its key and value."""

HISTORY_BYTES_MAX: Final = 512 * MIB
"""One batch may fill the whole history, and its events must fit into one chunk of a snapshot."""

LEASES_MAX: Final = 1 << 19
"""They take 150 MB of memory, and the list of their ids has 4.5 MiB."""

# --- reads ----------------------------------------------------------------------------

QUERIES_PER_REQUEST_MAX: Final = 1_024
"""Queries in one read request."""

QUERY_BYTES_MAX: Final = 2 * KEY_BYTES_MAX + 128
"""An encoded query of etcd's model: two keys and some numbers."""

READ_AGE_MS_MAX: Final = 3_600_000
"""The oldest state that a read may ask for: an hour."""

READ_REQUEST_BYTES_MAX: Final = 9 * MIB
"""The query list: 1,024 ranges × (2 keys of 4 KiB + 20) = 8.02 MiB."""

RANGE_ITEMS_MAX: Final = 16_384
"""Items in one range reply, even if the requested limit is higher. Then `more` is set."""

RANGE_REPLY_BYTES_MAX: Final = 1 * MIB
"""Keys and values in one range reply. A larger first item is still sent."""

READ_REPLY_BYTES_TARGET: Final = 4 * MIB
"""A read reply ends with the query that exceeds this size. The client asks again for the rest."""

READ_REPLY_BYTES_MAX: Final = 16 * MIB
"""Maximum reply that a client accepts: twice the target of 4 MiB + one value of 4 MiB and its key."""

REPLY_TEXT_BYTES_MAX: Final = 1 * KIB
"""Text of a refusal, for people."""

CLIENT_HIGH_WATER_MARK: Final = 4 * REQUESTS_IN_FLIGHT_MAX
"""Replies that ZeroMQ queues per client. It reports progress only after each half, so even an empty queue may take just
64: a full window of writes and one of reads. ZeroMQ cannot count bytes, so further replies wait in `node.transport.replies`."""

SMALL_REPLY_BYTES_MAX: Final = 8 * KIB
"""The node does not track what becomes of a smaller reply in ZeroMQ, which would cost more than sending it. So each
connection can hold 128 × 8 KiB = 1 MiB outside the limits below."""

HANDED_BYTES_SHARED: Final = 4 * READ_REPLY_BYTES_MAX
"""Larger replies that ZeroMQ may hold for any clients, 64 MiB (`node.transport.handed_over`)."""

HANDED_BYTES_MAX: Final = 3 * WRITE_DETAILS_BYTES_MAX
"""Larger replies that ZeroMQ may hold in all, 192 MiB: the shared part, and one read of 4 MiB for each of 32 further
clients. They count towards the two limits below."""

UNSENT_REPLIES_BYTES_BUSY: Final = 8 * READ_REPLY_BYTES_MAX
"""When more replies wait in a node, 128 MiB, it answers BUSY instead of queuing more large ones. A refusal wastes the
read and pauses its client, so a burst must fit."""

UNSENT_REPLIES_BYTES_MAX: Final = 4 * WRITE_DETAILS_BYTES_MAX
"""Replies that wait for all clients of a node together, 256 MiB: four of the largest. Above half of that, clients
that have stopped reading lose replies. The other half is for replies that cannot be refused, as to accepted writes.
"""

# --- snapshots ------------------------------------------------------------------------

LOG_STATES: Final = 3
"""The log between two snapshots is at least the state times this factor (docs/contributing/adr/0019)."""
LOG_STATES_SMALL: Final = 8
"""The same for a small state, whose log is quickly read at a start."""

SNAPSHOT_CHUNK_BYTES_MAX: Final = 1 << 30
"""One chunk of a snapshot, for writing and for reading. A chunk has about 256 KiB, or one item (4.1
MiB). In format 1 the whole session table was one chunk, which could have hundreds of MiB.
"""

# --- peer channels -----------------------------------------------------------------------

MESSAGES_PER_FRAME_MAX: Final = 16_384
"""Messages in one control frame: 1,024 groups × (heartbeat, ack, vote) with room; each ≤ 60 bytes."""

PEER_ENVELOPE_BYTES_MAX: Final = 1 * MIB
"""Part 0 of a peer frame: 16,384 messages × 60 bytes = 960 KiB."""

BATCHES_PER_APPEND_MAX: Final = 16_384
"""Batches that one received Append may have. A leader sends far fewer (CoreConfig.message_batches_max)."""

PEER_FRAME_BYTES_MAX: Final = 16 * MIB
"""One part of a peer frame: the largest batch is 8 MiB + 32 KiB (REQUEST_BYTES_MAX), twice."""

PEER_HIGH_WATER_MARK: Final = 256
"""Frames queued per peer and channel: four windows of 64 Appends (CoreConfig.window_messages_max)."""

DRAIN_FRAMES_MAX: Final = 1_024
"""Frames read per socket and turn: 14 peers × 64 replies = 896. On the other sockets the byte limit is
usually reached first. Tiny frames take 5 µs each, so 1,024 take 5 ms.
"""

DRAIN_CONTROL_BYTES_MAX: Final = 2 * MIB
"""Bytes read per turn from the control socket: twice the largest frame, about 100 ms of work."""

DRAIN_BYTES_MAX: Final = 8 * MIB
"""Bytes of Appends read per turn: half a window (CoreConfig.window_bytes_max). So a follower makes one
write, one fsync and one reply for all that it received.
"""

# --- the turn -------------------------------------------------------------------------

APPLY_SLICE_NS: Final = 5_000_000
"""Time per turn for applying batches: a tenth of a heartbeat interval (50 ms)."""

LATE_TURN_NS: Final = 20_000_000
"""A turn counts as late after this time (ns): 4 apply slices, less than half a heartbeat interval."""

LATE_MESSAGES_MAX: Final = 16_384
"""Messages that wait for one write to the log: 1,024 groups × 16. The oldest are dropped. Without a
limit, a follower whose disk has stalled would collect 72,000 replies per hour and group.
"""

READS_PENDING_MAX: Final = 65_536
"""Pending reads of one group, and of all groups of a node together: 64 clients × 1,024 requests. A group with no
pending read is admitted until the node has twice as many (`node.sharing`).
"""

REQUESTS_BYTES_PER_TURN_MAX: Final = 8 * MIB
"""Bytes of client requests read per turn: eight batches. The rest waits in ZeroMQ's queue, which is
limited too.
"""

QUEUED_BYTES_MAX: Final = 128 * MIB
"""If more bytes wait for the disk, the node refuses writes as busy and drops Appends; their leader
sends them again. Only many groups on a slow disk can reach this.

It also limits the pending writes of all groups of a node together. A group with no pending write is admitted until the
node has twice as many bytes (`node.sharing`).
"""

LOG_QUEUE_BYTES_MIN: Final = (
    QUEUED_BYTES_MAX
    + (DRAIN_BYTES_MAX + PEER_FRAME_BYTES_MAX)
    + (REQUESTS_BYTES_PER_TURN_MAX + REQUEST_BYTES_MAX)
    + 1 * MIB
)
"""Minimum of `SyncPolicy.queue_bytes_max` for a node, 169 MiB: the data that may already wait, and
what one turn can add (Appends and one frame, writes and one request, copies). If the log had to
refuse a write, the node would stop.
"""

UNCACHED_BYTES_MIN: Final = 64 * KIB
"""A smaller batch stays in the cache in any case, because reading it back costs much per byte."""

CACHE_BYTES_MAX: Final = 64 * MIB
"""Durable batches kept in memory for followers that are behind: 4 windows of 16 MiB. Large ones that
all followers have got leave earlier, but still count."""

ASK_ALL_NS: Final = 5_000_000_000
"""After a crash without syncs, elections wait so long for all nodes. Reading a log takes seconds."""
FORGET_SPREAD_NS: Final = 30_000_000
"""Followers of a dead leader campaign within this time, at different moments, so that they rarely
collide. Distant ones do collide, and then one gives way (`node.raft.voter`).
"""
EMULATED_DRAIN_NS_MAX: Final = 30_000_000_000
"""On emulated hardware, a clean stop may take so much longer, because a saturated NIC delays the handover."""

DISK_FULL_RETRY_NS: Final = 500_000_000
"""How often the log tries again after the disk was full."""

PARTITIONS_MAX: Final = 1_024
"""In all distributed logs together. Then the catalog has 70 KB, and a node decodes it in 1 ms."""
