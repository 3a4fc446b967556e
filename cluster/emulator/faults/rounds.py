"""The faults that operate a cluster in rounds: `storm` and `churn`.

The supervisor and the simulator run these same generators, and pass in how their cluster is operated.
A function that they pass raises `CommandError` if the cluster refuses, or takes too long.
`yield` waits for the caller's next step, and `fault.struck` counts how often the fault took effect.
"""

import contextlib
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Final

from cluster.common.exits import CommandError
from cluster.emulator.faults.fault import ActiveFault
from cluster.emulator.status.frames import ClusterFrame
from wal.common.quantities import MS
from wal.faults.draws import Stream

SHRINK_TIMEOUT_MS: Final = 100_000
"""How long `churn` repeats a removal that the cluster refuses."""


def storm(
    fault: ActiveFault,
    fresh_frame: Callable[[], Generator[None, None, ClusterFrame]],
    lead: Callable[[int], Iterator[None]],
) -> Iterator[None]:
    """Transfer the leadership to a random healthy node, again and again, until the fault is over.

    `fresh_frame` waits for the current status of the cluster, and `lead` makes a node the leader.
    """
    rng = Stream(fault.seed, "storm")
    while not fault.is_over:
        frame = yield from fresh_frame()
        excluded = (frame.leader(), *frame.learners())  # a learner cannot lead
        targets = [node for node in frame.healthy() if node in fault.nodes and node not in excluded]
        if targets:
            with contextlib.suppress(CommandError):  # another fault may prevent the transfer
                yield from lead(rng.pick(targets))
                fault.struck()
        yield from fault.pause(fault.option("every_ms") / 1000)


def churn(
    fault: ActiveFault,
    voters: Callable[[], Sequence[int]],
    change: Callable[[int, tuple[int, ...]], Sequence[int]],
    until_settled: Callable[[str], Iterator[None]],
    *,
    replayed: Callable[[], Iterable[None]] = tuple,
) -> Iterator[None]:
    """Add nodes and then remove as many, in rounds, until the fault is over.

    The last round is completed, so the cluster keeps its size. Only selected or added nodes are removed.

    `change(count, leaving)` begins a membership change and returns the new nodes. `until_settled(text)` waits until
    that change is complete; the text begins its timeout error. `replayed` waits until the leaders have applied their
    logs, so that `change` can trust their status. By default it does not wait.
    """
    rng = Stream(fault.seed, "churn")
    removable = set(fault.nodes)
    count = fault.option("count")
    while not fault.is_over:
        yield from replayed()
        removable.update(change(count, ()))
        with contextlib.suppress(CommandError):  # after a timeout, still shrink the cluster again
            yield from until_settled("nodes were added")
            fault.struck(count)
        deadline = fault.now_ns() + SHRINK_TIMEOUT_MS * MS
        while True:
            yield from replayed()
            leaving = rng.shuffled(sorted(removable.intersection(voters())))[:count]
            try:
                change(0, tuple(leaving))
                break
            except CommandError:  # other faults have left too few nodes for now
                if fault.now_ns() > deadline:
                    fault.notes.append("the added nodes stay")
                    raise
                yield
        yield from until_settled("nodes leave")
        fault.struck(len(leaving))
        yield from fault.pause(fault.option("every_ms") / 1000)
