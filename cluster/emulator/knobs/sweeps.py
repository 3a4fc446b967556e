"""Checks the request for a sweep. `cluster.emulator.supervisor.sweeper` runs it."""

import re
import reprlib
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices
from cluster.emulator.kind.names import DEFAULT_KIND
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.knobs.table import KNOBS, Knob, Value, read_changes
from cluster.emulator.status.sweeps import ROUNDS, Sweep

VALUES_MAX: Final = 8
ROUNDS_MAX: Final = 9
"""Every frame carries all turns. 72 of them take 12 kB, and about five minutes to measure."""


class SweepPlan(NamedTuple):
    """What a sweep will try."""

    knob: Knob
    values: tuple[Value, ...]
    rounds: int

    @property
    def warning(self) -> str:
        """Why a value needs a confirmation; empty if none does."""
        return next(filter(None, map(self.knob.warning, self.values)), "")


def read_plan(
    name: object, values: object = (), rounds: object = ROUNDS, kind: NodeKind = DEFAULT_KIND
) -> SweepPlan:
    """Check a sweep. Without values, it has the knob's usual ones. Raises `UsageError`."""
    if not isinstance(name, str) or name not in KNOBS:
        raise UsageError(f"there is no knob {reprlib.repr(name)}{choices(str(name), KNOBS)}")
    if not KNOBS[name].is_sweepable:
        raise UsageError(f"{name}: a sweep needs the load at full pace; sweep another knob")
    if isinstance(values, str | bytes | Mapping) or not isinstance(values, Iterable):
        raise UsageError(f"values: expected a list, as in [3, 5, 7], got {type(values).__name__}")
    knob = KNOBS[name]
    given = [*values] or knob.swept or knob.steps
    parsed = tuple(read_changes({name: value}, kind)[name] for value in given)
    if twice := [value for index, value in enumerate(parsed) if value in parsed[:index]]:
        raise UsageError(f"{knob.label}: the sweep has {knob.show(twice[0])} twice")
    if not 2 <= len(parsed) <= VALUES_MAX:
        raise UsageError(f"a sweep takes 2 to {VALUES_MAX} values, as in: {usual_text(knob)}")
    if type(rounds) is not int or not 1 <= rounds <= ROUNDS_MAX:
        raise UsageError(f"rounds: choose from 1 to {ROUNDS_MAX}")
    return SweepPlan(knob, parsed, rounds)


def parse_plan(text: str, rounds: int = ROUNDS, kind: NodeKind = DEFAULT_KIND) -> SweepPlan:
    """Read "nodes=3,5,7", "nodes", or "regions=us,eu|us,asia" for values with commas. Raises `UsageError`."""
    name, has_values, rest = text.partition("=")
    name = name.strip().lower().removeprefix("--")
    name = next(
        (knob.name for knob in KNOBS.values() if knob.label == name), name.replace("-", "_")
    )
    values = (
        [word.strip() for word in rest.split("|" if "|" in rest else ",")] if has_values else []
    )
    if not all(values):
        raise UsageError(f"{reprlib.repr(text)} has an empty value; write it as nodes=3,5,7")
    if any(re.match(r"0\d", word) for word in values):
        raise UsageError(
            f"{reprlib.repr(text)}: a comma separates values, so write a thousand as 1000 or 1k"
        )
    return read_plan(name, values, rounds, kind)


def usual_text(knob: Knob) -> str:
    """Return the sweep of a knob's usual values, as `parse_plan` reads it."""
    values = [knob.show(value).replace(" ", "") for value in knob.swept or knob.steps]
    separator = "|" if any("," in value for value in values) else ","
    return f"{knob.flag.removeprefix('--')}={separator.join(values)}"


def host_warning(sweep: Sweep) -> str:
    """Name the values at which this computer, and not the emulated hardware, limited the results; or return ""."""
    limited = sweep.host_limited
    knob = KNOBS.get(sweep.knob)
    if not limited or knob is None:
        return ""
    return f"computer too slow at {knob.label} {' and '.join(map(knob.show, limited))}"
