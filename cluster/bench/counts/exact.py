"""Counts that repeat exactly: the calls of three nodes on the simulator's interfaces, without faults or checks.

    python -m cluster.bench.counts.exact            the child: prints the counts as JSON
    python -m cluster.bench.counts.exact --plain    the same cases without counting, for callgrind

Each event belongs to the node that scheduled it, or that receives its frame. A profile function adds the calls
in `node` and `wal` to the count of that node.
"""

import gc
import inspect
import sys
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import cache, partial
from types import FrameType
from typing import Any, Final, cast, override

import msgspec

from cluster.bench.children import run_python
from cluster.bench.counts.meters import Work, repeat
from cluster.client.bulk import PutList
from cluster.client.core import ClientCore
from cluster.client.request import Call
from cluster.client.types import Get
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.heap import Action, EventHeap
from cluster.testing.sim.world.network import LinkProfile, Network
from cluster.testing.sim.world.node import CLUSTER_ID, NodeWorld, SimNode
from cluster.testing.sim.world.plan import Plan
from node.kv import commands
from node.limits import KIB
from node.raft.types import GroupId, NodeId, Role
from wal import SyncPolicy
from wal.common.installation import ROOT
from wal.common.quantities import MS, SECOND

KEY, VALUE = b"key", bytes(KIB)
BATCH: Final = [(b"key-%d" % number, VALUE) for number in range(100)]
_CLIENT: Final = -1
_ROOT: Final = f"{ROOT}/"
_PLAN: Final = Plan(
    seed=1,
    nodes=3,
    groups=1,
    clients=0,
    operations=0,
    keys=0,
    safety_ns=0,
    liveness_ns=0,
    heartbeat_ms=50,
    election_ms_min=150,
    election_ms_max=300,
    faults=(),
    codec=True,
    links=LinkProfile(delay_spread=0, delay_tail=0, in_order=True),
    policy=SyncPolicy(prepare="append", reserve_bytes=0),
    disk=DiskTimes(sync_spread=1),
)


class Count(msgspec.Struct, frozen=True):
    """The calls of one node in all repetitions of a case, by function."""

    case: str
    who: str
    times: int
    functions: dict[str, int]
    """Ordinary functions. Every version of Python counts them alike."""
    others: dict[str, int]
    """Built-ins, comprehensions, lambdas and steps of generators. Some versions of Python inline some of them."""


def exact_counts() -> list[Count]:
    """Count in a new process, where no earlier work has filled a cache. Raises `ChildError`."""
    return msgspec.json.decode(run_python("-m", __name__), type=list[Count])


class _OwnedHeap(EventHeap):
    """Knows the endpoint to which the running event belongs."""

    owner = _CLIENT

    @override
    def at(self, time: int, action: Action, *arguments: Any) -> None:
        super().at(time, self.run_as, self.owner, action, *arguments)

    @override
    def after(self, delay: int, action: Action, *arguments: Any) -> None:
        self.at(self.now + delay, action, *arguments)

    def run_as(self, owner: int, action: Callable[..., object], *arguments: Any) -> None:
        before, self.owner = self.owner, owner
        action(*arguments)
        self.owner = before


class _World:
    """A `NodeWorld` with one client. It checks no invariants, because the checks call the nodes' code too."""

    def __init__(self) -> None:
        self.plan, self.heap = _PLAN, _OwnedHeap()
        self.network = Network(self.heap, _PLAN.seed, _PLAN.links, self._deliver)
        self.client = ClientCore(CLUSTER_ID, self.last_voters(), _PLAN.groups)
        self._nodes = {
            number: SimNode(cast("NodeWorld", self), number) for number in _PLAN.node_ids
        }
        for number, node in self._nodes.items():
            self.heap.run_as(number, node.boot)

    def __getattr__(self, name: str) -> Any:
        """Ignore what the nodes report."""
        return lambda *_, **__: None

    def last_voters(self) -> tuple[NodeId, ...]:
        return tuple(map(NodeId, _PLAN.node_ids))

    def first(self, role: Role) -> int:
        cores = {n: node.multi.groups[GroupId(0)].core for n, node in self._nodes.items()}
        return next(number for number, core in cores.items() if core.role is role)

    def wait(self, duration_ns: int) -> None:
        self.heap.run_until(self.heap.now + duration_ns)

    def submit_write(self, operation: commands.Operation, now: int, deadline: int) -> None:
        self.client.submit_writes([Call(operation, deadline)], now)

    def request(self, submit: Callable[[Any, int, int], object], subject: object) -> None:
        submit(subject, self.heap.now, self.heap.now + SECOND)
        while not (done := self.client.take_completions()):
            for request in self.client.poll(self.heap.now):
                self.network.send(_CLIENT, request.node, list(map(bytes, request.parts)))
            self.wait(MS)
        assert done[0].error is None, done[0].error

    def _deliver(self, source: int, target: int, frame: object) -> None:
        if target == _CLIENT:
            self.heap.run_as(target, self.client.receive, source, [frame], self.heap.now)
        else:
            self.heap.run_as(target, self._nodes[target].receive, source, frame)


@cache
def _counted_path(filename: str) -> str:
    """Return the path within the project; empty for other code. `wal/faults` is the simulator's disk."""
    path = filename.removeprefix(_ROOT)
    is_counted = path.startswith(("node/", "wal/")) and not path.startswith("wal/faults/")
    return path if is_counted else ""


def _count(world: _World, case: str, times: int, work: Work) -> list[Count]:
    functions: defaultdict[int, Counter[str]] = defaultdict(Counter)
    others: defaultdict[int, Counter[str]] = defaultdict(Counter)

    def note(frame: FrameType, event: str, builtin: Any) -> None:
        code = frame.f_code
        if event == "c_call" and _counted_path(code.co_filename):
            others[world.heap.owner][builtin.__qualname__] += 1
        elif event == "call" and (path := _counted_path(code.co_filename)):
            is_other = code.co_name.startswith("<") or code.co_flags & inspect.CO_GENERATOR
            (others if is_other else functions)[world.heap.owner][f"{path}:{code.co_qualname}"] += 1

    repeat(work, times)  # opens the session, creates the keys, or lets the nodes doze
    sys.setprofile(note)
    repeat(work, times)
    sys.setprofile(None)
    nodes = {"leader": world.first(Role.LEADER), "follower": world.first(Role.FOLLOWER)}
    return [Count(case, who, times, functions[n], others[n]) for who, n in nodes.items()]


def main() -> None:
    """Print the counts of all cases."""
    gc.disable()  # a collection would run finalizers in the event of any node
    world = _World()
    world.wait(SECOND)
    client, request = world.client, world.request
    cases = (
        ("put", 100, partial(request, world.submit_write, commands.put(KEY, VALUE))),
        ("batch", 10, partial(request, client.submit_bulk, PutList(BATCH))),
        ("read", 100, partial(request, client.submit_read, Get(KEY))),
        ("idle second", 10, partial(world.wait, SECOND)),
    )
    if sys.argv[1:] == ["--plain"]:
        for _, times, work in cases:
            repeat(work, 2 * times)
        return
    counts = [count for case in cases for count in _count(world, *case)]
    sys.stdout.buffer.write(msgspec.json.encode(counts))


if __name__ == "__main__":
    main()
