"""What the cluster must hold. The model does no I/O.

The steps keep a quorum and wait long for each answer, so every write has a known outcome. Retention,
compaction and the archiver may or may not have removed a record yet.

While syncs are off, a power cut may take changes of keys and leases, and plain records that nobody has
read. The `adopt_*` methods judge what has survived of those, and make the model exact again. Everything
else is always durable: the catalog, settings, trims, transactions, group offsets, views and schemas.
"""

import json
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
    is_durable: bool
    may_be_deleted: bool = False
    may_be_archived: bool = False
    fields: dict | None = None
    """Those of an Avro value."""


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
    records: dict[Place, Stored] = field(default_factory=dict, repr=False)
    group_offsets: dict[int, int] = field(default_factory=dict)
    """For each partition, the offset after the last record that the log's group has committed."""
    trimmed: dict[Place, Stored] = field(default_factory=dict, repr=False)
    """A view may have counted them."""
    views: dict[str, str] = field(default_factory=dict)
    """The kind of each view that reads the log, by its name."""

    @property
    def expires(self):
        return bool(self.retain_s or self.retain_bytes)

    @property
    def is_whole(self):
        """Whether a query must have every record that was ever acknowledged."""
        self.apply_settings()
        return not self.trimmed and not any(x.may_be_deleted for x in self.records.values())

    def stored_value(self, place, text):
        """Return the value that a query shows as `text`. It shows Avro as JSON."""
        record = self.records.get(place)
        is_same = record and record.fields and record.fields.items() <= json.loads(text).items()
        return record.value if is_same else text.encode()

    def append(self, place, key, value, *, is_durable=True):
        last = max((x for x in self.records if x[0] == place[0]), default=(place[0], -1))
        assert place > last, f"{self.name}: a record got the place {place} after {last}"
        self.records[place] = Stored(key, value, is_durable)

    def note_durable(self, places):
        """These places are durable, and so is everything before them in their partitions."""
        last = dict(sorted(places))
        for (partition, offset), record in self.records.items():
            record.is_durable |= offset <= last.get(partition, -1)

    def trim(self, partition, before):
        for place in [x for x in self.records if x[0] == partition and x[1] < before]:
            self.trimmed[place] = self.records.pop(place)

    def commit(self, places):
        for partition, offset in sorted(places):
            self.group_offsets[partition] = offset + 1

    def apply_settings(self):
        """Mark the records that today's settings may remove. Earlier settings reach no later record."""
        for place, record in self.records.items():
            record.may_be_deleted |= self.expires
            group_needs_it = place[0] in self.group_offsets and self.is_unread(place)
            record.may_be_archived |= self.archiver_trims and not group_needs_it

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
            and (reader != "group" or self.is_unread(place))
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
        self.note_durable(seen)

    def adopt_records(self, rows, spans, doubtful):
        """Forget the `doubtful` places that are lost, and return them. `spans` are the readable offsets."""
        found = dict(rows)
        kept = {place for place, x in self.records.items() if found.get(place) == x.value}
        absent = doubtful - kept - self.replaced(kept)
        lost = {place for place in absent if place[1] >= spans[place[0]].start}
        for place in lost:
            del self.records[place]
        return lost


@dataclass
class Model:
    """All data. A backup holds exactly this, so a restore brings back a copy of the model."""

    keys: dict[bytes, bytes] = field(default_factory=dict)
    leases: dict[str, bytes] = field(default_factory=dict)
    """The key of each lease."""
    logs: dict[str, Log] = field(default_factory=dict)
    schemas: list[tuple[int, dict]] = field(default_factory=list)
    """The id and the schema of each version in the registry."""
    has_open_transaction: bool = False
    partition_ids: set[int] = field(default_factory=set)
    """Those of removed and lost logs too."""
    durable: Model | None = None
    """The keys and leases when syncs went off. None: everything is durable."""
    unsynced_writes: list[tuple[bytes, bytes | None]] = field(default_factory=list)

    def view_logs(self):
        """Return the logs that belong to views. Only one that has groups is compacted."""
        views = [pair for log in self.logs.values() for pair in log.views.items()]
        results = [Log(name, compact=kind != "copies") for name, kind in views]
        return results + [Log(f"{name}.state") for name, _ in views]

    def write(self, pairs):
        """Put keys, or delete those whose value is None."""
        apply(self.keys, pairs)
        if self.durable:
            self.unsynced_writes += pairs

    def stop_syncing(self):
        """From now on, writes are only acknowledged."""
        if not self.durable:
            self.durable = Model(dict(self.keys), dict(self.leases))

    def note_sync(self):
        """Everything is durable, and so are further writes."""
        self.durable, self.unsynced_writes = None, []
        for log in self.logs.values():
            log.note_durable(log.records)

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

    def adopt_records(self, log, rows, spans):
        """Each partition must have its durable records, and a prefix of the later ones. Return how many are lost."""
        doubtful = {place for place, x in log.records.items() if not x.is_durable}
        required = log.required("consumer")
        lost = log.adopt_records(rows, spans, doubtful)
        last = dict(sorted(place for place, _ in rows))
        holes = [place for place in lost & required if place[1] < last.get(place[0], 0)]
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
