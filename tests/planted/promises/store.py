"""A store in memory for the workloads of raftdeck's own nodes. It is right unless it is given a flaw."""

from bisect import bisect_left
from types import SimpleNamespace

from cluster.client.types import DefiniteError, GetResult, RangeResult
from node.kv import model
from node.kv.commands import OutcomeCode
from node.kv.outcomes import Outcome
from tests.planted.promises.services import Service


class Store(Service):
    """A method answers the class of request that has its name."""

    def __init__(self, **flaws):
        super().__init__(**flaws)
        self.revision, self.events, self.rows, self.polled = 0, [], [], 0
        self.leases, self.locks, self.snapshots = [], {}, {}
        self.client = None
        """Who has sent the request."""

    def _change(self, pairs):
        self.revision += 1
        for key, value in pairs:
            before = self.state.pop(key, None)
            version = 0 if value is None else 1 + (before.version if before else 0)
            item = model.Item(key, value or b"", 0, self.revision, version)
            if version:
                self.state[key] = item
            if version or before:
                self.events.append(model.KeyEvent(item, before))
        return Outcome(OutcomeCode.OK, self.revision)

    def get(self, request):
        return GetResult(self.revision, self.state.get(request.key))

    def range(self, request):
        items = tuple(x for key, x in self.state.items() if request.start <= key < request.end)
        return RangeResult((self.revision,), items, more=False)

    def put(self, request):
        value = request.value[:-1] + b"\xff" if self.slips("damages") else request.value
        return self._change([(request.key, value)] * (1 + self.slips("applies_twice")))

    def batch(self, request):
        steps = [one.body for one in request.operations]
        if "write_skew" in self.flaws:
            steps = steps[1:]
        for state in (self.state, self.old if self.slips("stale_refusals") else self.state):
            if any((state[key].value if key in state else b"") != old for key, old, _ in steps):
                return Outcome(OutcomeCode.BATCH_ABORTED, self.revision)
        pairs = [(key, new + b"?" if self.slips("damages") else new) for key, _, new in steps]
        return self._change(pairs[self.slips("applies_half") :])

    def grant(self, request):
        self.leases.append(self.now + request.ttl_s)
        return model.StoreResult(self.revision, lease=len(self.leases) - 1)

    def revoke(self, request):
        self.leases[request.lease] = 0

    def acquire(self, request):
        if request.name in self.locks and self.leases[self.locks[request.name]] > self.now:
            raise TimeoutError
        self.locks[request.name] = request.lease
        return SimpleNamespace(token=self._change([]).revision, guard=request)

    def txn(self, request):
        is_late = any(self.locks[x.name] != x.lease for x in request.compares)
        if is_late and "ignores_tokens" not in self.flaws:
            return model.StoreResult(self.revision)
        if self.slips("revision_falls"):
            self.revision -= 5
        return self._change([(x.key, getattr(x, "value", None)) for x in request.then])

    def readevents(self, request):
        first = bisect_left(self.events, request.revision, key=lambda x: x.item.mod_revision)
        events = [x for x in self.events[first:] if request.key <= x.item.key < request.end]
        revisions = [x.item.mod_revision for x in events]
        if events and self.slips("drops_events"):
            del events[: revisions.count(revisions[0])]
        if events[1:] and revisions[-1] == revisions[-2] and self.slips("splits"):
            del events[-1]
        events = self._delivered(events)
        return model.StoreResult(self.revision, events=events, next_event=(self.revision + 1, 0))

    def _delivered(self, rows):
        if rows and self.slips("repeats"):
            return [*rows, rows[-1]]
        return rows[::-1] if rows[1:] and self.slips("reorders") else rows

    def append(self, request):
        if "drops_records" in self.flaws and len(self.rows) == 100:
            self.rows[0] = None
        for _ in range(1 + self.slips("applies_twice")):
            self.rows.append((0, len(self.rows), 1, int(request.key), int(request.value)))
        return self.rows[-1][:2]

    def poll(self, _):
        rows, self.polled = self.rows[self.polled :], len(self.rows)
        return tuple(self._delivered(rows))

    def readlog(self, _):
        return tuple(filter(None, self.rows))

    def begin(self, _):
        self.snapshots[self.client] = dict(self.state)

    def readsnapshot(self, request):
        state = self.state if "no_snapshot" in self.flaws else self.snapshots[self.client]
        return state[request.key].value if request.key in state else None

    def commit(self, request):
        snapshot, pairs = self.snapshots[self.client], list(request.values.items())
        if any(snapshot.get(key) != self.state.get(key) for key, _ in pairs):
            raise DefiniteError("a conflict")
        self._change(pairs[self.slips("applies_half") :])

    def compact(self, _):
        pass

    createlog = openpercolator = compact
