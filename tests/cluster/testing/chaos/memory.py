"""A key-value store without processes."""

from cluster.client.types import GetResult, RangeResult
from node.kv import commands
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome


class Memory:
    """A store for one client. A forgetful one acknowledges every seventh key without storing it."""

    def __init__(self, *, forgetful: bool) -> None:
        self.items: dict[bytes, KeyValue] = {}
        self.revision = 0
        self.forgetful = forgetful

    def get(self, key):
        return GetResult(self.revision, self.items.get(key))

    def range(self, query):
        items = tuple(item for key, item in self.items.items() if query.start <= key < query.end)
        return RangeResult((self.revision,), items, more=False)

    def put(self, key, value):
        self.revision += 1
        if self.revision % 7 or not self.forgetful:
            version = self.items[key].version + 1 if key in self.items else 1
            self.items[key] = KeyValue(key, value, 0, self.revision, version)
        return Outcome(commands.OutcomeCode.OK, self.revision)

    def batch(self, operations):
        entries = [commands.encode(one, 1, 1, 1) for one in operations]
        decoded = [commands.decode(entry, 0, len(entry)) for entry in entries]
        return [self.put(one[4], bytes(one[6])) for one in decoded if one][-1]
