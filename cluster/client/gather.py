"""A range over all groups: asks each group and merges the answers in key order."""

from operator import attrgetter
from typing import Final

from cluster.client.types import ClientError, Completion, Range, RangeResult, Result, Ticket
from node.kv.model import KeyValue
from node.raft.types import GroupId

_by_key: Final = attrgetter("key")


class Gather:
    """Collects the answers of all groups to one range."""

    __slots__ = ("_done", "_groups", "_parts", "_query", "_ticket")

    def __init__(self, ticket: Ticket, query: Range, groups: int) -> None:
        self._ticket = ticket
        self._query = query
        self._groups = groups
        self._parts: dict[GroupId, RangeResult] = {}
        self._done = False

    def add(
        self, group: GroupId, result: Result | None, error: ClientError | None
    ) -> Completion | None:
        """Add the answer of one group. Return the completion after the last answer or the first error."""
        if self._done:
            return None
        if error is not None:
            self._done = True
            return Completion(self._ticket, None, error)
        assert isinstance(result, RangeResult)
        self._parts[group] = result
        if len(self._parts) < self._groups:
            return None
        self._done = True
        return Completion(self._ticket, self._merge())

    def _merge(self) -> RangeResult:
        """Merge the items of all groups in key order, up to the query's limit.

        A group whose answer has `more` set has further items after the last key that it sent. The result ends at the
        lowest of those last keys, because beyond it the unsent items of that group would be missing.
        """
        parts = [self._parts[group] for group in sorted(self._parts)]
        items: list[KeyValue] = sorted((item for part in parts for item in part.items), key=_by_key)
        last_keys = [part.items[-1].key for part in parts if part.more and part.items]
        more = any(part.more for part in parts)
        if last_keys:
            complete_until = min(last_keys)
            items = [item for item in items if item.key <= complete_until]
        limit = self._query.limit
        if limit and len(items) > limit:
            items = items[:limit]
            more = True
        revisions = tuple(part.revisions[0] for part in parts)
        return RangeResult(revisions, tuple(items), more)
