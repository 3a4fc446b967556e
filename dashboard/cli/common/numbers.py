"""Lets every number on the command line have a unit (`wal.common.quantities`).

A verb declares `int`, `float` or a range of click's. The metavar or the name says what a bare number means.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, Final

import click

from wal.common.quantities import Unit, note_thousands, read_quantity, read_whole, unit_in_name

_UNITS_BY_METAVAR: Final[Mapping[str, Unit]] = {
    "S": "s", "MS": "ms", "B": "bytes", "BYTES": "bytes", "MIB": "MiB", "%": "%",
}  # fmt: skip


def unit_of(parameter: click.Parameter) -> Unit:
    """Return the unit of a bare number."""
    return _UNITS_BY_METAVAR.get(parameter.metavar or "") or unit_in_name(parameter.opts[-1])


def _number(kind: type[int | float], value: Any, parameter: click.Parameter | None) -> Any:
    if not isinstance(value, str) or parameter is None:
        return value
    unit = unit_of(parameter)
    try:
        if unit.endswith("/s"):
            note_thousands(value)
        with contextlib.suppress(ValueError):  # it may have a unit
            return kind(value)
        return read_whole(value, unit) if kind is int else float(read_quantity(value, unit))
    except ValueError as error:
        raise click.BadParameter(str(error), param=parameter) from None


class _Int(click.types.IntParamType):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(_number(int, value, param), param, ctx)


class _Float(click.types.FloatParamType):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(_number(float, value, param), param, ctx)


class _IntRange(click.IntRange):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(_number(int, value, param), param, ctx)


class _FloatRange(click.FloatRange):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(_number(float, value, param), param, ctx)


_WITH_UNITS: Final[Mapping[type, type]] = {
    click.types.IntParamType: _Int,
    click.types.FloatParamType: _Float,
    click.IntRange: _IntRange,
    click.FloatRange: _FloatRange,
}


def allow_units(parameter: click.Parameter) -> None:
    """Replace a numeric type by one with the same limits that also reads units."""
    if kind := _WITH_UNITS.get(type(parameter.type)):
        parameter.type = kind(**vars(parameter.type))
