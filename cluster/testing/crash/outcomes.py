"""Proposes what a power cut does to the unsynced changes, and smaller versions of an outcome. Pure."""

import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from cluster.external.tracer.losses import written_sectors
from cluster.external.tracer.outcomes import Model, Outcome
from cluster.external.tracer.pending import Pending
from cluster.external.tracer.records import DATA_KINDS, PAGE, SECTOR, Operation

_SINGLES_MAX: Final = 8
"""So many changes, and so many files, are lost alone: the newest half, and a drawn half."""
_TORN_MAX: Final = 2
_DRAWS: Final = 3

Proposal = Callable[[], Outcome]
"""An outcome is made only when its turn comes, because it may name very many operations."""


def extremes(pending: Pending, model: Model) -> Iterable[Outcome]:
    """Return the outcomes that find the most: all changes are lost, only the data, or nothing."""
    names_only = _without(one for one in pending.changes if one.kind in DATA_KINDS)
    return dict.fromkeys([pending.lose_all(model), pending.complete(names_only, model), Outcome()])


def proposed(pending: Pending, model: Model, seed: int) -> list[Proposal]:
    """Return outcomes in a drawn order, so that a search which ends early has tried all kinds. Some are equal."""
    if not pending.changes:
        return [Outcome]
    draws, proposals = random.Random(seed), list[Proposal]([Outcome])
    models: tuple[Model, ...] = ("ext4", "strict") if model == "strict" else ("ext4",)

    def completed(wish: Proposal, one: Model) -> Outcome:
        return pending.complete(wish(), one)

    for wish in _wishes(pending, draws):
        proposals += [partial(completed, wish, one) for one in models]
    for one in models:
        proposals += [partial(pending.draw, draws.getrandbits(32), one) for _ in range(_DRAWS)]
    draws.shuffle(proposals)
    # The loss of everything finds the most, so it comes first or second.
    proposals.insert(draws.randrange(2), partial(pending.lose_all, model))
    return [*proposals, partial(pending.lose_all, "ext4")]


def _wishes(pending: Pending, draws: random.Random) -> Iterator[Proposal]:
    changes = pending.changes
    contents = [one for one in changes if one.kind in DATA_KINDS]
    yield partial(_without, contents)
    yield partial(_without, [one for one in changes if one.kind not in DATA_KINDS])
    for index in _some(len(changes), draws):
        yield partial(_without, [changes[index]])
    files = list(dict.fromkeys(one.inode for one in contents))
    for index in _some(len(files), draws):
        yield partial(_without, [one for one in contents if one.inode == files[index]])
    for write in [one for one in reversed(contents) if one.kind == "write"][:_TORN_MAX]:
        yield from _parts_of(write, written_sectors(write))
    for shrink in [one for one in reversed(contents) if one.growth < 0][:_TORN_MAX]:
        if shrink.size % PAGE:
            rest = range(shrink.size // SECTOR, -(-shrink.size // PAGE) * PAGE // SECTOR)
            zeroed = frozenset((shrink.number, sector) for sector in rest)
            yield partial(Outcome, frozenset({shrink.number}), zeroed=zeroed)


def _parts_of(write: Operation, sectors: range) -> Iterator[Proposal]:
    """Yield the ways to store a part of one write: its beginning, all but one sector, or only its length."""
    ends = [sectors[len(sectors) // 2] * SECTOR] if len(sectors) > 1 else []
    if write.growth:
        end = write.offset + write.size
        ends += [(end - 1) // PAGE * PAGE, end - write.growth]
        yield lambda: Outcome(torn=frozenset((write.number, sector) for sector in sectors))
    for stop in dict.fromkeys(stop for stop in ends if stop > write.offset):
        yield partial(Outcome, short=frozenset({(write.number, stop - write.offset)}))
    for sector in {*sectors[-1:], *sectors[:1]}:
        yield partial(Outcome, torn=frozenset({(write.number, sector)}))


def _some(count: int, draws: random.Random) -> Sequence[int]:
    if count <= _SINGLES_MAX:
        return range(count)[::-1]
    older = count - _SINGLES_MAX // 2
    return [*range(older, count)[::-1], *draws.sample(range(older), _SINGLES_MAX // 2)]


def _without(changes: Iterable[Operation]) -> Outcome:
    return Outcome(dropped=frozenset(one.number for one in changes))


def damaged(outcome: Outcome) -> frozenset[int]:
    """Return the numbers of the operations that did not reach the disk whole."""
    return outcome.dropped | {number for number, _ in outcome.torn | outcome.short}


def smaller(pending: Pending, outcome: Outcome) -> Iterator[Outcome]:
    """Yield outcomes that damage fewer operations. What ext4 allows stays within that model."""
    model: Model = "strict" if pending.needs_strict(outcome) else "ext4"
    numbers = sorted(damaged(outcome))
    size = len(numbers)
    while size:
        for start in range(0, len(numbers), size):
            saved = set(numbers[start : start + size])
            rest = Outcome(
                dropped=outcome.dropped - saved,
                torn=frozenset(one for one in outcome.torn if one[0] not in saved),
                short=frozenset(one for one in outcome.short if one[0] not in saved),
                zeroed=frozenset(one for one in outcome.zeroed if one[0] not in saved),
            )
            rest = pending.complete(rest, model)
            is_allowed = model == "strict" or not pending.needs_strict(rest)
            if is_allowed and len(damaged(rest)) < len(numbers):
                yield rest
        size //= 2
