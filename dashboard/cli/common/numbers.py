"""Lets every number on the command line have a unit (`wal.common.quantities`).

A command declares `int`, `float` or one of click's range types. The option's metavar or name gives the unit of a
bare number, which is a number that is typed without a unit.
"""

import contextlib
from collections.abc import Mapping
from typing import Any, Final, override

import click

from wal.common.quantities import Unit, note_thousands, read_quantity, read_whole, unit_in_name

_UNITS_BY_METAVAR: Final[Mapping[str, Unit]] = {
    "S": "s", "MS": "ms", "B": "bytes", "BYTES": "bytes", "MIB": "MiB", "%": "%",
}  # fmt: skip


def unit_of(parameter: click.Parameter) -> Unit:
    """Return the unit of an option's bare numbers: from its metavar ("MS"), or else its long flag ("--wait-ms")."""
    return _UNITS_BY_METAVAR.get(parameter.metavar or "") or unit_in_name(parameter.opts[-1])


class _WithUnits(click.ParamType):  # type: ignore[type-arg]  # click 8.1 has no type parameter
    """A mixin for click's numeric types that reads the unit. The click type then checks the number."""

    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Convert a text such as "5ms" to a bare number, and let click check its range."""
        if isinstance(value, str) and param is not None:
            kind = int if isinstance(self, click.types.IntParamType) else float
            value = _number(kind, value, param)
        return super().convert(value, param, ctx)


def _number(kind: type[int | float], value: str, parameter: click.Parameter) -> float:
    """Parse a number with or without a unit, and return it in the unit of the option."""
    unit = unit_of(parameter)
    try:
        if unit.endswith("/s"):
            note_thousands(value)  # warns that a rate of "1.000" is read as 1, not as 1000
        with contextlib.suppress(ValueError):  # not a bare number, so try it with a unit
            return kind(value)
        return read_whole(value, unit) if kind is int else float(read_quantity(value, unit))
    except ValueError as error:
        raise click.BadParameter(str(error), param=parameter) from None


_WITH_UNITS: Final[Mapping[type, type]] = {
    kind: type(kind.__name__, (_WithUnits, kind), {})
    for kind in (type(click.INT), type(click.FLOAT), click.IntRange, click.FloatRange)
}


def allow_units(parameter: click.Parameter) -> None:
    """If a parameter is numeric, replace its type by one with the same limits that also reads units."""
    if kind := _WITH_UNITS.get(type(parameter.type)):
        parameter.type = kind(**vars(parameter.type))
