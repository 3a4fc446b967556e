"""The base class of all workloads.

A workload has no socket, thread or clock of its own. Each operation is a generator that yields requests and is sent their
replies, so its driver decides on transport and time. Other clients run only while it waits at a `yield`, so it
needs no lock.
"""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, ClassVar, Final, NamedTuple

from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.data_types.cycles import Consistency
from cluster.testing.check.finding import Finding
from cluster.testing.check.recorder import HistoryRecorder

type Routine[Result] = Generator[Any, Any, Result]
"""Yields a request or a `Pause`. It is sent the reply, or the transport's error is raised at its `yield`."""
Exchange = Routine[None]

POLL_S: Final = 0.05
"""How often a waiting client checks for a restart of its node, and for the end."""


class SetUpError(Exception):
    """A node did not accept what it must be told before the first operation."""


class EndlessError(Exception):
    """The final requests have reached a bound. The text says which: "after 30 s"."""


class Pause(NamedTuple):
    """Asks the driver to continue the routine later."""

    seconds: float


class Pace(NamedTuple):
    """How the scheduler spaces the operations of a workload."""

    jitter: float
    """A gap differs from 1 / rate by up to this share."""
    backlog_s: float
    """An operation that is later than this is left out, and counted."""
    retry_s_max: float
    """The longest pause before the final requests are repeated."""
    has_closed_loop: bool
    """At rate 0, the clients send as fast as they can. Otherwise they send nothing."""
    together: int = 1
    """So many operations are due at the same moment, so that they overlap even at a low rate."""


class Delivery(NamedTuple):
    """What a workload must know of the nodes behind its transport."""

    has_closed_loop: bool = False
    """At rate 0, every workload sends as fast as it can."""
    may_lag: bool = False
    """A node may call itself ready while it cannot serve reads yet, so the final reads wait for it."""
    writes_min: int = 1
    """The acknowledged changes that a verdict needs."""
    restart_note: str = ""
    """Advice if data is missing after a restart."""
    is_strict: bool = False
    """A counter's early reads are judged, which Maelstrom leaves open, and a timeout is followed by a `cas`."""
    pair_every: int = 0
    """One in so many operations is due together with the one before. Fast answers would rarely overlap otherwise."""


@dataclass(slots=True)
class Client:
    """A client has one request open at a time."""

    number: int
    name: str
    node: str
    """The node that gets its requests; empty for the leader."""
    rng: Random
    offsets: dict[str, int] = field(default_factory=dict)
    """In the workload kafka: the next offset of each assigned key."""
    writes: int = 0
    """Its acknowledged changes."""
    prepared: int | None = None
    """The start of its node that it has set up."""
    problem: str = ""
    """Why the last set-up failed."""


class Workload(ABC):
    """The clients of one run, and their shared state. Only the first `options.concurrency` take turns."""

    model: ClassVar[str]
    """The model of `raftdeck check` that judges the history."""
    requests: ClassVar[str]
    promise: ClassVar[str]
    """These two are its row in the manual: what it sends, and what must hold."""
    pace: ClassVar[Pace]
    levels: ClassVar[Sequence[Consistency]] = ()
    """The choices for `--consistency-models`."""
    apis: ClassVar[Collection[str]] = ("raftdeck",)
    """The choices for `workload.api`."""
    needs_one_group: ClassVar[bool] = False
    needs_few_keys: ClassVar[bool] = False
    """It changes two keys at once and reads all, so there must be 2 to 100."""
    has_final_phase: ClassVar[bool] = False
    """If true, the nodes get time to converge before `final`."""
    writes_finally: ClassVar[bool] = False
    """`final` itself shows that the nodes accept a write again."""
    is_own: ClassVar[bool] = False
    """A user wrote it, so its writes may be rare or come to an end, and its store may get full."""
    asks_each_node: ClassVar[bool] = True
    """Each node has a client of its own, and the history names the node of its requests."""

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        self.options = options
        self.members = options.nodes
        self.has_restarts = False
        self.has_crashed = False
        """The scheduler keeps these three up to date. A node that has restarted has lost its memory."""
        self.now: Callable[[], float] = float
        self.settle_s = 0.0
        """It also gives its clock, and the time that the nodes get to converge."""
        self.redelivery_s: float | None = None
        self.delivery = Delivery()
        self.unsupported: set[str] = set()
        """The kinds of operation that the nodes have said they do not implement."""
        self._recorder = recorder
        self.clients = [
            Client(n, f"c{n + 1}", node, Random(f"{options.seed}/{n}"))
            for n, node in enumerate(
                self._nodes_of_clients(options.concurrency or len(options.nodes))
            )
        ]

    @property
    def data_type(self) -> str:
        """What the evidence of a run calls its history."""
        return self.model

    @property
    def writes(self) -> int:
        """The acknowledged changes of all clients."""
        return sum(client.writes for client in self.clients)

    @property
    def writes_min(self) -> int:
        """The acknowledged changes that a verdict needs."""
        return self.delivery.writes_min

    @property
    def kinds(self) -> Sequence[str]:
        """The kinds of operation that a run must not miss by chance."""
        return ()

    @property
    def reads(self) -> Collection[str]:
        """The kinds of operation that change no data, besides `last_reads.READS`."""
        return ()

    @property
    def last_writers(self) -> list[Client]:
        """The clients that go on after the last fault. Any node may be the only one that takes writes."""
        return self.clients

    @property
    def final_wait_s(self) -> float:
        """How long `final` may have to wait for timers of the nodes."""
        return 0

    def spare_written(self) -> None:
        """Turn to new keys, so that further writes cannot hide a lost one from the final reads."""
        return

    @abstractmethod
    def _nodes_of_clients(self, concurrency: int) -> list[str]:
        """Return `Client.node` for each client."""

    def set_up(self, client: Client) -> Exchange:
        """Prepare the client's node, also after it has restarted. Raises SetUpError."""
        yield from ()

    @abstractmethod
    def operate(self, client: Client) -> Exchange:
        """Perform one operation, and record it."""

    def rests(self, client: Client) -> bool:
        """Tell whether a client leaves its turns to the others for now."""
        return False

    def stand_by(self, client: Client) -> Exchange:
        """Spend a short time as a client that takes no turns."""
        yield Pause(POLL_S)

    def final(self, client: Client) -> Exchange:
        """After the last fault, perform the requests that show whether the nodes have kept their state."""
        yield from ()

    def unconfirmed(self) -> str:
        """Return what `final` has not shown yet; empty if nothing, or if the model's judge demands it."""
        return ""

    @abstractmethod
    def repeats_final(self, client: Client) -> bool:
        """Tell whether a client should run `final` again while anything is `unconfirmed`."""

    @abstractmethod
    def judge_final(self) -> Iterator[Finding]:
        """Yield the verdict on the final requests, unless it is left to the model's judge."""


def drive(
    routine: Routine[object],
    call: Callable[[Any], Any],
    lock: contextlib.AbstractContextManager[object] | None = None,
) -> None:
    """Run a routine to its end with a function that waits for each reply. `lock` is free only in that wait."""
    resume = partial(routine.send, None)
    while True:
        try:
            with lock or contextlib.nullcontext():
                request = resume()
        except StopIteration:
            return
        try:
            resume = partial(routine.send, call(request))
        except Exception as error:  # the routine records it, or raises it again
            resume = partial(routine.throw, error)
