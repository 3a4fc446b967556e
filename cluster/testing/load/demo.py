"""The demo's plans for `Load`, and the observer that remembers what was acknowledged.

Each key is written once, so its version must be 1 at the end.
"""

import math
import threading
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from cluster.client.api import Client
from cluster.client.types import ClientError, DefiniteError, GetResult
from cluster.emulator.load.plan import LoadPlan
from cluster.emulator.load.probe import AckTimes
from cluster.emulator.load.run import Load
from cluster.emulator.load.workload import Item, Workload, WorkloadError
from node.kv.outcomes import Outcome

FULL_S: Final = 30.0
"""The default run has this length and writes the two targets below. A shorter run writes less, at the
same rate. A longer run writes no more."""
ITEMS_TARGET: Final = 60_000
"""Operations of a run: 2,000 a second, a few percent of what the cluster can do, so that people see the
faults and not the load."""
BYTES_TARGET: Final = 64 << 20
"""Bytes of the values of a run, 2 MB a second. Each of 5 nodes keeps them in memory and in its log: 640
MiB."""
MORE_PER_S: Final = 50.0
"""Rate of the small puts that follow the input: an hour of them adds 180,000 keys."""
SLOW_PER_S: Final = 0.4
"""Rate of all puts in a slow cluster, where each takes a second and people follow its messages."""
OUTSTANDING_MAX: Final = 512
"""Puts that may wait for an answer. A value has at most 256 KiB, so they hold at most 128 MiB."""
PUT_TIMEOUT_S: Final = 30.0
"""Longer than any election of the tour. A put that takes longer is a finding."""


@dataclass(frozen=True, slots=True)
class DemoPlan:
    """How much to write: `rounds` times the input, spread over `seconds`.

    Below 1 round, only the beginning of the input is written. With 0 seconds, it is written at full
    speed.
    """

    workload: Workload
    rounds: float
    seconds: float
    more_per_s: float = field(default=MORE_PER_S, kw_only=True)

    @property
    def items(self) -> int:
        """Operations in all."""
        return max(1, math.floor(self.workload.items * self.rounds))

    @property
    def value_bytes(self) -> int:
        """Bytes of all values."""
        return math.ceil(self.workload.value_bytes * self.rounds)

    @property
    def words(self) -> str:
        """How much of the input is written, as text."""
        if self.rounds < 1 and self.value_bytes < 100_000:
            return f"the first {self.items:,} of them"
        if self.rounds < 1:
            return f"the first {self.value_bytes / 1e6:,.1f} MB of it"
        return "once" if self.rounds == 1 else f"{self.rounds:,} times"


def _small_puts() -> Workload:
    """Return an endless input of small puts. No key of another input begins with a single "#"."""

    def read(_round: int) -> Iterator[Item]:
        return (Item(b"#more:%09d" % number, b"%d" % number) for number in count(1))

    return Workload("small puts", 1, 1, read)


def plan_rounds(workload: Workload, seconds: float) -> DemoPlan:
    """Fill the time at a moderate rate: with whole rounds of a small input, or a part of a large one."""
    share = min(1.0, seconds / FULL_S)
    by_items = share * ITEMS_TARGET / workload.items
    by_bytes = share * BYTES_TARGET / max(1, workload.value_bytes)
    rounds = min(by_items, by_bytes)
    return DemoPlan(workload, math.floor(rounds) if rounds >= 1 else rounds, seconds)


def plan_slowly(workload: Workload | None, seconds: float) -> DemoPlan:
    """Fill the time with single puts. Without an input they are k1 = 1, k2 = 2, and so on."""
    puts = math.ceil(seconds * SLOW_PER_S)
    if workload is None:
        items = [Item(b"k%d" % number, b"%d" % number) for number in range(1, 10_000)]
        size = sum(len(item.value) for item in items)
        workload = Workload("numbers", len(items), size, lambda _round: iter(items))
    rounds = min(puts / workload.items, plan_rounds(workload, seconds).rounds)
    rounds = math.floor(rounds) if rounds >= 1 else rounds
    return DemoPlan(workload, rounds, seconds, more_per_s=SLOW_PER_S)


@dataclass(slots=True)
class Acknowledged:
    """The answers that the client got. Digests are SHA-256 of the values."""

    digests: dict[bytes, bytes] = field(default_factory=dict)
    """For the acknowledged puts."""
    unknown: dict[bytes, bytes] = field(default_factory=dict)
    """For puts without an answer. They may have been applied."""
    refused: dict[bytes, str] = field(default_factory=dict)
    """For puts that were definitely not applied, with the error."""
    value_bytes: int = 0
    overwrites_acked: Counter[bytes] = field(default_factory=Counter, kw_only=True)
    overwrites_sent: Counter[bytes] = field(default_factory=Counter, kw_only=True)
    """Puts by key of `cluster.testing.kinds.built_in.demo.waves`. A key's version must lie between the two numbers."""


class DemoWriter(AckTimes):
    """Writes a plan in the background, and then small puts until it is told to finish.

    So each fault of a tour happens during writes, however long the tour takes. `acknowledged` is
    complete when `finish` has returned True.
    """

    def __init__(self, client: Client, plan: DemoPlan) -> None:
        """Write with `client`, which the caller closes."""
        super().__init__()
        self.plan = plan
        self.acknowledged = Acknowledged()
        self.error: WorkloadError | ClientError | None = None
        rate = plan.items / plan.seconds if plan.seconds else None
        self._input = self._load(client, plan.workload, rate, plan.items)
        self._small_puts = self._load(client, _small_puts(), plan.more_per_s)
        self._thread = threading.Thread(target=self._work, name="writer", daemon=True)

    def start(self) -> None:
        """Begin writing."""
        self._thread.start()

    def finish(self, timeout_s: float) -> bool:
        """Stop submitting, and wait for the answers. False if some are missing in the end."""
        self._input.stop()
        self._small_puts.stop()
        with self._changed:
            return self._changed.wait_for(lambda: self.done, timeout_s)

    def _load(
        self, client: Client, workload: Workload, rate: float | None, operations: int | None = None
    ) -> Load:
        plan = LoadPlan(
            workload, OUTSTANDING_MAX, operations=operations, timeout_s=PUT_TIMEOUT_S, rate=rate
        )
        return Load(client, plan, self)

    def _work(self) -> None:
        try:
            self._input.run()
            self._small_puts.run()
        except (WorkloadError, ClientError) as error:
            self.error = error
        finally:
            self._end()

    # ---- called by the loads (`cluster.emulator.load.submitter.Observer`) -----------------------------------

    def submitted(self, key: bytes, value: bytes | None) -> tuple[Item, float]:
        """Remember when a put was submitted."""
        assert value is not None, "a writer does not read"
        return Item(key, value), time.monotonic()

    def answered(
        self, operation: tuple[Item, float], answer: Outcome | GetResult | ClientError
    ) -> None:
        """Note the result of a put. End the input when the planned number of bytes is written."""
        item, submitted_at = operation
        digest = item.sha256
        found = self.acknowledged
        with self._changed:
            if isinstance(answer, DefiniteError):
                found.refused[item.key] = str(answer)
            elif isinstance(answer, ClientError):
                found.unknown[item.key] = digest
            else:
                found.digests[item.key] = digest
                found.value_bytes += len(item.value)
                self._record(submitted_at)
        if found.value_bytes > self.plan.value_bytes:
            self._input.stop()
