"""What a search wants to reach, and how often it has. Pure.

A goal is a kind of fault with a victim, or a pair of ingredients. Crash points keep their own counts (`points`).
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from typing import Final, NamedTuple

from msgspec.structs import replace

from cluster.testing.search.ingredients import (
    AT_POINTS,
    EXPENSIVE,
    ROLES,
    SETTING,
    SNAPSHOT,
    WORKLOAD,
    Episode,
    aims_of,
)
from cluster.testing.search.space import NO_START, Space
from cluster.testing.search.state import Setup, State, Tally

FAULTS: Final = "faults"
STATES: Final = "states"
PAIRS: Final = "pairs"


class Goal(NamedTuple):
    """One or two of these. Expensive transactions count as a setting."""

    kind: str = ""
    aim: str = ""
    workload: str = ""
    setting: str = ""

    @property
    def ingredients(self) -> list[str]:
        """Their names, as in `State.excluded`."""
        setting = self.setting if self.setting in ("", EXPENSIVE) else SETTING + self.setting
        episode = Episode(self.kind, aim=self.aim).title if self.kind else self.aim
        return [x for x in (episode, self.workload and WORKLOAD + self.workload, setting) if x]

    @property
    def name(self) -> str:
        """Its key in `State.goals`."""
        return " + ".join(self.ingredients)

    @property
    def group(self) -> str:
        """Its row in the result."""
        if self.workload or self.setting:
            return PAIRS
        return FAULTS if self.aim in ("", *ROLES) else PAIRS if self.kind else STATES


def open_goals(space: Space, state: State) -> list[Goal]:
    """Return the goals that a run can have."""
    kinds = [x for x in space.kinds if x not in AT_POINTS and x not in state.excluded]
    settings = space.settings_left(state.excluded)
    cuts_log = space.cutting_settings(settings) is not None
    aims = [
        Goal(kind, aim)
        for kind in kinds
        for aim in aims_of(
            kind, space.sizes[0], state.excluded | space.left_out, has_roles=state.has_roles
        )
        if (cuts_log or aim != SNAPSHOT) and Goal(kind, aim).name not in state.excluded
    ]
    settings += [EXPENSIVE] if space.has_transactions else []
    kinds = [*dict.fromkeys(x.kind for x in aims)]
    goals = [*aims, *dict.fromkeys(Goal(aim=x.aim) for x in aims if x.group == PAIRS)]
    goals += _pairs(kinds, space.workloads, settings) if kinds else ()
    return [x for x in goals if state.excluded.keys().isdisjoint(x.ingredients)]


def goals_of(setup: Setup, episodes: Sequence[Episode], kinds: Sequence[str] = ()) -> set[str]:
    """Return the names of what a run reaches with these episodes, and with further kinds that it was to have."""
    goals = [y for x in episodes for y in (Goal(x.kind, x.aim), Goal(aim=x.aim))]
    settings = [*setup.settings, *([EXPENSIVE] if setup.is_expensive else [])]
    goals += _pairs([*kinds, *(x.kind for x in episodes)], [setup.workload], settings)
    return {x.name for x in goals}


def _pairs(
    kinds: Sequence[str], workloads: Sequence[str], settings: Sequence[str]
) -> Iterator[Goal]:
    yield from (Goal(x, workload=y) for x, y in product(kinds, workloads))
    yield from (Goal(x, setting=y) for x, y in product(kinds, settings))
    yield from (Goal(workload=x, setting=y) for x, y in product(workloads, settings))


def note_goals(space: Space, state: State, tried: Iterable[str], reached: Iterable[str]) -> None:
    """Count a run. A goal that these nodes turn out not to have stays only if it was reached."""
    refused = {name: why for name, why in state.excluded.items() if why.startswith(NO_START)}
    possible = open_goals(space, replace(state, excluded=refused))
    known = {x.name: state.goals.get(x.name, Tally(x.group)) for x in possible}
    state.goals = {name: x for name, x in state.goals.items() if x.hits} | known
    for name in state.goals.keys() & tried:
        state.goals[name].tries += 1
    for name in state.goals.keys() & reached:
        state.goals[name].hits += 1
