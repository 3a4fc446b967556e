"""What the cluster must hold. The model does no I/O.

The steps keep a quorum and wait long for each answer, so every write has a known outcome. The only
freedom is that retention, compaction and the archiver may or may not have removed a record yet.
"""

from collections import Counter
from dataclasses import dataclass, field

Place = tuple[int, int]
"""A partition and an offset."""


@dataclass
class Stored:
    """A committed record."""

    key: bytes
    value: bytes
    may_be_deleted: bool = False
    may_be_archived: bool = False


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

    @property
    def expires(self):
        return bool(self.retain_s or self.retain_bytes)

    def append(self, place, key, value):
        last = max((x for x in self.records if x[0] == place[0]), default=(place[0], -1))
        assert place > last, f"{self.name}: a record got the place {place} after {last}"
        self.records[place] = Stored(key, value)

    def trim(self, partition, before):
        for place in [x for x in self.records if x[0] == partition and x[1] < before]:
            del self.records[place]

    def commit(self, places):
        for partition, offset in sorted(places):
            self.group_offsets[partition] = offset + 1

    def apply_settings(self):
        """Mark the records that today's settings may remove. Earlier settings reach no later record."""
        newest = {(place[0], x.key): place for place, x in self.records.items()}
        for place, record in self.records.items():
            is_replaced = self.compact and newest[place[0], record.key] != place
            record.may_be_deleted |= self.expires or is_replaced
            group_needs_it = place[0] in self.group_offsets and self.is_unread(place)
            record.may_be_archived |= self.archiver_trims and not group_needs_it

    def is_unread(self, place):
        return place[1] >= self.group_offsets.get(place[0], 0)

    def compare(self, reader, rows):
        """Judge the (place, value) rows that a "consumer", the "group" or a "query" has read."""
        self.apply_settings()
        allowed = {p: x for p, x in self.records.items() if reader != "group" or self.is_unread(p)}
        required = {
            place
            for place, x in allowed.items()
            if not x.may_be_deleted and (reader == "query" or not x.may_be_archived)
        }
        seen = Counter(place for place, _ in rows)
        differences = describe(
            missing=required - seen.keys(),
            unexpected=seen.keys() - allowed.keys(),
            repeated=[place for place, count in seen.items() if count > 1],
            changed=[p for p, value in rows if p in allowed and allowed[p].value != value],
        )
        assert not differences, f"records of {self.name}, as the {reader} reads them: {differences}"


@dataclass
class Model:
    """All data. A backup holds exactly this, so a restore brings back a copy of the model."""

    keys: dict[bytes, bytes] = field(default_factory=dict)
    leases: dict[str, bytes] = field(default_factory=dict)
    """The key of each lease."""
    logs: dict[str, Log] = field(default_factory=dict)
    has_open_transaction: bool = False

    def compare_keys(self, reader, found):
        differences = describe(
            missing=self.keys.keys() - found.keys(),
            unexpected=found.keys() - self.keys.keys(),
            changed=[key for key, value in found.items() if self.keys.get(key, value) != value],
        )
        assert not differences, f"keys, as {reader} has them: {differences}"


def describe(**kinds):
    return "; ".join(f"{len(x)} {kind}, first {min(x)}" for kind, x in kinds.items() if x)
