"""What the cluster must hold. The model does no I/O.

The steps keep a quorum and wait long for each answer, so every write has a known outcome. Retention,
compaction and the archiver may or may not have removed a record yet.

A write is durable or only acknowledged. When syncs go off, the model keeps a copy of itself, which is
what no power cut may take. After a cut, the `adopt_*` methods judge what has survived of the later
writes, and make the model exact again. The copy stays until the cluster has synced.
"""

import copy
from collections import Counter, defaultdict
from dataclasses import dataclass, field

Place = tuple[int, int]
"""A partition and an offset."""

UNACKNOWLEDGED = b'{"text":"unacknowledged"}'
"""The value of records whose producer gave up. They may appear at any place that no other record has."""


@dataclass
class Stored:
    """A committed record."""

    key: bytes
    value: bytes
    in_transaction: bool = False
    may_be_deleted: bool = False
    may_be_archived: bool = False
    may_be_consumed: bool = False
    """The group has committed it, but a power cut may have undone that."""


@dataclass
class Log:
    name: str
    partitions: int = 1
    read_quorum: int = 1
    compact: bool = False
    retain_s: int = 0
    retain_bytes: int = 0
    archived: bool = False
    archiver_trims: bool = False
    has_group: bool = False
    id: int = 0
    """The id of its first partition, which tells it from other logs of this name."""
    records: dict[Place, Stored] = field(default_factory=dict, repr=False)
    group_offsets: dict[int, int] = field(default_factory=dict)
    """For each partition, the offset after the last record that the log's group has committed."""
    unsynced_trims: dict[int, int] = field(default_factory=dict, repr=False)
    unsynced_settings: set[str] = field(default_factory=set, repr=False)
    """"retention" and "archive", if they have changed since the cluster has synced."""

    @property
    def expires(self):
        return bool(self.retain_s or self.retain_bytes)

    def append(self, place, key, value, *, in_transaction=False):
        last = max((x for x in self.records if x[0] == place[0]), default=(place[0], -1))
        assert place > last, f"{self.name}: a record got the place {place} after {last}"
        self.records[place] = Stored(key, value, in_transaction)

    def trim(self, partition, before):
        self.unsynced_trims[partition] = max(before, self.unsynced_trims.get(partition, 0))
        for place in [x for x in self.records if x[0] == partition and x[1] < before]:
            del self.records[place]

    def commit(self, places):
        self.has_group = True
        for partition, offset in sorted(places):
            self.group_offsets[partition] = offset + 1

    def apply_settings(self):
        """Mark the records that today's settings may remove. Earlier settings reach no later record."""
        self._mark(expires=self.expires, archiver_trims=self.archiver_trims)

    def _mark(self, *, expires, archiver_trims):
        for place, record in self.records.items():
            record.may_be_deleted |= expires
            group_needs_it = place[0] in self.group_offsets and self.is_unread(place)
            record.may_be_archived |= archiver_trims and (
                record.may_be_consumed or not group_needs_it
            )

    def is_unread(self, place):
        return place[1] >= self.group_offsets.get(place[0], 0)

    def replaced(self, by):
        """Return the places that compaction may remove, because one of the places `by` has their key."""
        newest = {(place[0], x.key): place for place, x in self.records.items() if place in by}
        return {
            place
            for place, x in self.records.items()
            if self.compact and newest.get((place[0], x.key), place) > place
        }

    def required(self, reader):
        """Return the places that a "consumer", the "group" or a "query" must get."""
        self.apply_settings()
        return {
            place
            for place, x in self.records.items()
            if not x.may_be_deleted
            and (reader == "query" or not x.may_be_archived)
            and (reader != "group" or (self.is_unread(place) and not x.may_be_consumed))
        } - self.replaced(self.records)

    def compare(self, reader, rows):
        """Judge the (place, value) rows that a reader has read."""
        allowed = {p: x for p, x in self.records.items() if reader != "group" or self.is_unread(p)}
        seen = Counter(p for p, value in rows if p in self.records or value != UNACKNOWLEDGED)
        differences = describe(
            missing=self.required(reader) - seen.keys(),
            unexpected=seen.keys() - allowed.keys(),
            repeated=[place for place, count in seen.items() if count > 1],
            changed=[p for p, value in rows if p in allowed and allowed[p].value != value],
        )
        assert not differences, f"records of {self.name}, as the {reader} reads them: {differences}"

    def doubt_changes_since(self, durable):
        """Allow for a cut that has undone any of the later commits of the group and changes of settings."""
        self.apply_settings()
        for place, record in self.records.items():
            record.may_be_consumed |= not self.is_unread(place) and durable.is_unread(place)
        self.group_offsets = dict(durable.group_offsets)
        changed = self.unsynced_settings  # so each was on at some time, and may be on again
        self._mark(
            expires="retention" in changed,
            archiver_trims=self.archiver_trims or "archive" in changed,
        )

    def adopt_records(self, rows, spans, doubtful):
        """Forget the `doubtful` places that are lost, and return them. `spans` are the readable offsets."""
        found = dict(rows)
        kept = {place for place, x in self.records.items() if found.get(place) == x.value}
        absent = doubtful - kept - self.replaced(kept)
        lost = {place for place in absent if place[1] >= spans[place[0]].start}
        for place in lost:
            del self.records[place]
        for partition, offset in self.group_offsets.items():
            self.group_offsets[partition] = min(offset, spans[partition].stop)
        return lost


@dataclass
class Model:
    """All data. A backup holds exactly this, so a restore brings back a copy of the model."""

    keys: dict[bytes, bytes] = field(default_factory=dict)
    leases: dict[str, bytes] = field(default_factory=dict)
    """The key of each lease."""
    logs: dict[str, Log] = field(default_factory=dict)
    has_open_transaction: bool = False
    partition_ids: set[int] = field(default_factory=set)
    """Those of removed and lost logs too."""
    durable: "Model | None" = None
    """The model when syncs went off. None: everything is durable."""
    unsynced_writes: list[tuple[bytes, bytes | None]] = field(default_factory=list)
    unsynced_removals: set[int] = field(default_factory=set)
    """The ids of removed logs."""

    def write(self, pairs):
        """Put keys, or delete those whose value is None."""
        apply(self.keys, pairs)
        if self.durable:
            self.unsynced_writes += pairs

    def remove(self, log):
        del self.logs[log.name]
        self.unsynced_removals.add(log.id)

    def stop_syncing(self):
        """From now on, writes are only acknowledged."""
        if not self.durable:
            self.note_sync()
            self.durable = copy.deepcopy(self)

    def note_sync(self):
        """Everything is durable, and so are further writes."""
        self.durable, self.unsynced_writes, self.unsynced_removals = None, [], set()
        for log in self.logs.values():
            log.unsynced_trims, log.unsynced_settings = {}, set()

    def durable_part(self, log):
        return next((x for x in self.durable.logs.values() if x.id == log.id), Log(log.name))

    def compare_keys(self, reader, found):
        differences = describe_keys(self.keys, found)
        assert not differences, f"keys, as {reader} has them: {differences}"

    def adopt_keys(self, found, group_of):
        """Each Raft group must have its durable keys, and a prefix of its later writes. Return how many are lost."""
        writes, kept = defaultdict(list), []
        for pair in self.unsynced_writes:
            writes[group_of(pair[0])].append(pair)
        for group in sorted({*writes, *map(group_of, [*found, *self.durable.keys])}):
            old, new = (
                {key: value for key, value in keys.items() if group_of(key) == group}
                for keys in (self.durable.keys, found)
            )
            count = longest_prefix(old, writes[group], new)
            assert count is not None, (
                f"no prefix of the unsynced writes leads to the keys of group {group};"
                f" of the durable ones: {describe_keys(old, new)}"
            )
            kept += writes[group][:count]
        lost = len(self.unsynced_writes) - len(kept)
        self.keys, self.unsynced_writes = dict(found), kept
        self.leases = {x: key for x, key in self.leases.items() if x in self.durable.leases}
        return lost

    def adopt_catalog(self, found):
        """Forget the logs whose creation is lost. Return the names in `found` (by id) whose removal is lost."""
        for log in [x for x in self.logs.values() if x.id not in found]:
            assert not self.durable_part(log).id, f"the durable log {log.name} is gone"
            del self.logs[log.name]
        return [name for id_, name in found.items() if id_ in self.unsynced_removals]

    def adopt_records(self, log, rows, spans):
        """Each partition must have its durable records, and a prefix of the later ones. Return how many are lost."""
        doubtful = log.records.keys() - self.durable_part(log).records.keys()
        plain = {x for x in log.required("consumer") if not log.records[x].in_transaction}
        lost = log.adopt_records(rows, spans, doubtful)
        last = dict(sorted(place for place, _ in rows))
        holes = [place for place in lost & plain if place[1] < last.get(place[0], 0)]
        assert not holes, (
            f"records of {log.name} before others that survive: {describe(lost=holes)}"
        )
        log.compare("consumer", rows)
        return len(lost)


def apply(keys, pairs):
    for key, value in pairs:
        if value is None:
            keys.pop(key, None)
        else:
            keys[key] = value


def longest_prefix(old, writes, new):
    """Return how many of the writes turn the `old` keys into the `new` ones, or None."""
    wrong = {key for key in {*old, *new} if old.get(key) != new.get(key)}
    longest = None if wrong else 0
    for count, (key, value) in enumerate(writes, 1):
        if value == new.get(key):
            wrong.discard(key)
        else:
            wrong.add(key)
        if not wrong:
            longest = count
    return longest


def describe_keys(expected, found):
    return describe(
        missing=expected.keys() - found.keys(),
        unexpected=found.keys() - expected.keys(),
        changed=[key for key, value in found.items() if expected.get(key, value) != value],
    )


def describe(**kinds):
    return "; ".join(f"{len(x)} {kind}, first {min(x)}" for kind, x in kinds.items() if x)
