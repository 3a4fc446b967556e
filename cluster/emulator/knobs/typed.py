"""The keywords of `LocalCluster.tune`, for editors and type checkers.

Generated from `cluster.emulator.knobs.table` by `python -m scripts.reference`. Do not edit.
"""

from typing import Literal, TypedDict


class KnobValues(TypedDict, total=False):
    """New values of knobs. A text may have a unit: "1MiB", "500us", "10k"."""

    load: bool
    """The cluster's own load: it overwrites a fixed set of keys, or calls --client."""
    rate: float | str
    """Writes and reads per second of the load: a ceiling, or the mean of Poisson arrivals."""
    arrivals: Literal["even", "poisson"]
    """even: the rate is a ceiling. poisson: random arrivals, which queue up in an overload."""
    writers: int | str
    """Concurrent writers. Each waits for its answer before it writes again."""
    value_bytes: int | str
    """Size of each value of the load."""
    read_percent: int | str
    """The share of the load's operations that read a key."""
    read_mode: Literal["linearizable", "lease", "follower", "stale"]
    """How the load reads. stale: from a follower, and up to 5 s old."""
    client_batching: bool
    """on: the client joins the writers' writes into one request. off: one request each."""
    load_regions: str
    """Regions that share the load, as in us,asia, or all. none: the client region."""
    load_type: Literal["keys", "records"]
    """keys: puts that go through Raft. records: appends to a distributed log."""
    partitions: int | str
    """Partitions of the load's log. Each has a sequencer, which orders its records."""
    write_quorum: int | str
    """How many of a record's 3 copies are on disk before the answer."""
    copysets: Literal["partition", "record", "sticky", "cidon"]
    """Whether all records of a partition go to the same nodes, or each to other ones."""
    coordinator: bool
    """The sequencer only orders the records, and stores none. It needs 4 nodes."""
    sync: Literal["naive", "group", "off"]
    """naive: one fsync per write. group: one per batch. off: none (not durable)."""
    batch: int | str
    """Maximum number of writes that share one fsync in a group commit."""
    wait_ms: float | str
    """How long a group commit waits for its batch to fill."""
    commit_delay_ms: float | str
    """How long a leader may wait for 16 or more writers that it has just answered, so that they share an fsync. 0: never. Emulated hardware, naive syncs, and a batch size, batch wait or sync time switch it off."""
    sync_ms: float | str
    """Time added to every sync of the logs, as on a slower disk."""
    compression: Literal["none", "lz4", "zstd"]
    """Compression of new batches."""
    kept_bytes: int | str
    """Log that is kept for an absent node, for all groups of a node together. If the absent node misses more, it needs a snapshot."""
    nodes: int | str
    """Number of nodes. They join and leave while the cluster serves."""
    engine: Literal["memory", "lmdb", "rocksdb", "rocksdb-blob", "ledger", "badger"]
    """Where the nodes keep the keys. A change restarts them one by one."""
    power_loss: bool
    """Keep unsynced data in memory, so that a power cut loses it."""
    wal: str
    """Presets and other fields of the log's policy, such as io=direct."""
    slow: bool
    """A pace that people can follow, as with `up --slow`. A change causes no election."""
    heartbeat_ms: float | str
    """Time between two heartbeats of a leader."""
    election_ms_min: float | str
    """Shortest election timeout. The longest timeout and the heartbeat scale with it."""
    election_ms_max: float | str
    """Longest election timeout. A narrow range causes split votes."""
    stretch: bool
    """A node that lacks CPU makes its election timeouts longer, up to 2 s."""
    leader_region: str
    """The preferred region or node, such as n2, for the leader. It leads whenever it is ready."""
    hardware: str
    """A preset or a TOML file, which sets disks, NICs and regions at once."""
    disk: str
    """Each node's emulated disk, as in 10MB/s,500iops,2ms. For one node: n3=1MB/s."""
    nic: str
    """Each node's emulated NIC, which its links and clients share."""
    regions: str
    """Where the nodes are, as in us:2,eu:2,asia:1. To move one: n3=eu."""
    round_trips: str
    """Between all regions, or as in us:eu=80ms. none: the known distances."""
    client_region: str
    """Where the load and other clients are. none: in the first region."""
