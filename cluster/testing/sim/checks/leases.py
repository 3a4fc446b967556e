"""The specification of leases, for the replay of `cluster.testing.sim.checks.oracle`.

A lease ends when it is revoked, or at the first batch whose time is at or after its deadline. Its keys
are then deleted at one revision. A new leader renews all leases.

Batches carry the time of the leader, so the table also compares
that time with the simulator's: no lease may expire before its whole time has really passed.
"""

from collections import Counter
from dataclasses import dataclass, field

from cluster.testing.sim.checks.coverage import Mark
from wal.common.quantities import MS


@dataclass(slots=True)
class _Lease:
    ttl_s: int
    deadline_ms: int = 0
    renewed_by: tuple[int, int] = (0, 0)
    """Session and sequence number of its latest grant or renewal."""


@dataclass(frozen=True, slots=True)
class Expiry:
    """A lease has expired in a batch that was first applied at `at_ns`."""

    lease: int
    renewed_by: tuple[int, int]
    ttl_s: int
    at_ns: int

    def is_early(self, renewal_sent_ns: int) -> bool:
        """Tell whether the holder could still rely on the lease. The log has whole milliseconds."""
        return self.at_ns - renewal_sent_ns < (1000 * self.ttl_s - 1) * MS


@dataclass(slots=True)
class LeaseTable:
    """The living leases of one group, and the keys that are attached to them."""

    time_ms: int = 0
    living: dict[int, _Lease] = field(default_factory=dict)
    attached: dict[bytes, int] = field(default_factory=dict)
    grants: list[tuple[int, tuple[int, int]]] = field(default_factory=list)
    """Each lease, with the session and sequence number of its grant."""
    expiries: list[Expiry] = field(default_factory=list)
    marks: Counter[Mark] = field(default_factory=Counter)

    def grant(self, lease: int, ttl_s: int, name: tuple[int, int]) -> None:
        """Create a lease."""
        self.living[lease] = _Lease(ttl_s, self.time_ms + 1000 * ttl_s, name)
        self.grants.append((lease, name))

    def renew(self, lease: int, name: tuple[int, int]) -> None:
        """Give a living lease its whole time again."""
        ttl_s = self.living[lease].ttl_s
        self.living[lease] = _Lease(ttl_s, self.time_ms + 1000 * ttl_s, name)
        self.marks[Mark.LEASE_RENEWED] += 1

    def renew_all(self) -> None:
        """Give every living lease its whole time again, because there is a new leader."""
        for lease in self.living.values():
            lease.deadline_ms = self.time_ms + 1000 * lease.ttl_s

    def revoke(self, lease: int) -> list[bytes]:
        """End a living lease; return its keys."""
        return self._end(lease, Mark.LEASE_REVOKED)

    def advance(self, time_ms: int, at_ns: int) -> list[list[bytes]]:
        """Take the time of a batch. Return the keys of each lease that expires, in order."""
        self.time_ms = max(self.time_ms, time_ms)
        ended = []
        for deadline_ms, number in sorted((x.deadline_ms, n) for n, x in self.living.items()):
            if deadline_ms <= self.time_ms:
                lease = self.living[number]
                self.expiries.append(Expiry(number, lease.renewed_by, lease.ttl_s, at_ns))
                ended.append(self._end(number, Mark.LEASE_EXPIRED))
        return ended

    def _end(self, lease: int, mark: Mark) -> list[bytes]:
        del self.living[lease]
        keys = [key for key, owner in self.attached.items() if owner == lease]
        for key in keys:
            del self.attached[key]
        self.marks[mark] += bool(keys)
        return keys
