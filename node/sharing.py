"""How the groups or partitions of a node share a limit. None has a fixed part, so a single busy one can use all of it.

| limit | holds for | rule |
|---|---|---|
| log for lagging voters, `retain_bytes`, `retain_s` | node | `FairShares` |
| log between snapshots | node | `node.runtime.budget` |
| pending writes, pending reads, unreleased records | node | `is_exhausted` |
| cached batches, queue of the disk, snapshots under way | node | there is one for all groups |
| segments that a quiet group pins | node | the groups pin the same, oldest segments |
| log of a group whose snapshot is being fetched | peer | a peer fetches one snapshot at a time |
| producers and unchecked batches of a partition | partition | they are in its checkpoint; `node.limits.PARTITIONS_MAX` bounds the sum |
| Appends in flight | group | each counts as a pending write, or as log for a lagging voter |
| sessions and their replies | group | all replicas must evict the same ones, whatever their other groups have applied |
| memory of an engine on disk | group | a node has at most `node.config.ENGINE_GROUPS_MAX` engines |
"""

from collections.abc import Iterable


class FairShares:
    """Max-min fairness: small users keep what they have, and the large ones get equal parts of the rest."""

    def __init__(self, sizes: Iterable[int] = ()) -> None:
        """`sizes` says what each user has now."""
        self._sizes = sorted(size for size in sizes if size)
        self._shares: dict[int, int] = {}
        """The results of `of`, by limit."""
        self.total = sum(self._sizes)

    def of(self, limit: int) -> int:
        """Return the most that one user may have, so that all together stay within `limit`.

        Go through the users from the smallest on. Each one that needs no more than an equal part of what is left
        keeps its size. The remaining users, at least the largest one, divide the rest equally.
        """
        if limit not in self._shares:
            left, users = limit, len(self._sizes)
            for size in self._sizes[:-1]:
                if size * users > left:
                    break
                left, users = left - size, users - 1
            self._shares[limit] = left // max(1, users)
        return self._shares[limit]


def is_exhausted(limit: int, *, total: int, own: int) -> bool:
    """Tell whether a shared `limit` refuses more to a user that holds `own` of the `total` pending amount.

    A user with nothing pending is admitted up to twice the limit, so that stuck users do not block the others.
    """
    return total >= (limit if own else 2 * limit)
