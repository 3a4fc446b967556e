"""Checks the request for a sweep. `cluster.emulator.supervisor.sweeper` runs it.

A *sweep* sets one knob to each of several values, for some rounds, and measures the cluster's own load at each.
"""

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
        """The warning of the first value that is unsafe, and so needs a confirmation; empty if none is."""
        return next(filter(None, map(self.knob.warning, self.values)), "")


def read_plan(
    name: object, values: object = (), rounds: object = ROUNDS, kind: NodeKind = DEFAULT_KIND
) -> SweepPlan:
    """Validate a sweep of the knob `name`, and return its plan. Raises `UsageError`.

    Without `values`, it takes the knob's default values for sweeps, or else all its steps.
    """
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
    # Accept a knob's label ("batch wait") or its flag ("--wait-ms"), as well as its name.
    name = next(
        (knob.name for knob in KNOBS.values() if knob.label == name), name.replace("-", "_")
    )
    values = (
        [word.strip() for word in rest.split("|" if "|" in rest else ",")] if has_values else []
    )
    if not all(values):
        raise UsageError(f"{reprlib.repr(text)} has an empty value; write it as nodes=3,5,7")
    # A value with a leading zero comes from a thousands separator: "1,000" was split into "1" and "000".
    if any(re.match(r"0\d", word) for word in values):
        raise UsageError(
            f"{reprlib.repr(text)}: a comma separates values, so write a thousand as 1000 or 1k"
        )
    return read_plan(name, values, rounds, kind)


def usual_text(knob: Knob) -> str:
    """Return a knob's default sweep as a text that `parse_plan` reads, such as "nodes=3,5,7"."""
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
