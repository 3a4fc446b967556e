"""Prepares a table of a TOML or JSON file for `msgspec.convert`: reads its units, and explains wrong words.

msgspec refuses an unknown key or choice without naming the valid ones.
"""

from typing import Any

from msgspec import inspect

from cluster.common.text.suggestions import as_choice, choices
from wal.common.quantities import read_quantity, read_whole, unit_in_name

_Table = inspect.StructType | inspect.DataclassType


def prepared(table: object, struct: type, place: str = "") -> Any:
    """Return the table with numbers in place of texts such as "4s". ValueError names the place."""
    return _value(table, inspect.type_info(struct), "", place)


def _value(value: Any, kind: inspect.Type, key: str, place: str) -> Any:
    if isinstance(value, str):
        kinds = kind.types if isinstance(kind, inspect.UnionType) else [kind]
        value = as_choice(
            value, (x for one in kinds for x in _choices_of(one) if isinstance(x, str))
        )
    if isinstance(kind, inspect.UnionType):
        is_word = any(value in _choices_of(one) for one in kind.types)
        is_table = isinstance(value, dict) and any(
            isinstance(one, inspect.DictType) for one in kind.types
        )
        return value if is_word or is_table else _value(value, kind.types[0], key, place)
    if isinstance(kind, _Table) and isinstance(value, dict):
        return _table(value, kind, place)
    if isinstance(kind, inspect.VarTupleType):
        if isinstance(kind.item_type, inspect.StructType) and isinstance(value, dict):
            raise ValueError(f"[{key}] must be [[{key}]], with two brackets")
        items = value if isinstance(value, list) else [value]
        return [
            _value(item, kind.item_type, key, f"{place} {number}")
            for number, item in enumerate(items, 1)
        ]
    if isinstance(kind, inspect.IntType) and isinstance(value, float) and value.is_integer():
        return int(value)
    if (valid := _choices_of(kind)) and value not in valid:
        if quoted := [x for x in valid if isinstance(x, int) and str(x) == value]:
            return quoted[0]
        raise ValueError(f"{place}: there is no {value!r}{choices(str(value), map(str, valid))}")
    if not isinstance(value, str):
        return value
    unit = "s" if key == "at" else unit_in_name(key)
    try:
        if isinstance(kind, inspect.FloatType):
            return float(read_quantity(value, unit))
        return read_whole(value, unit) if isinstance(kind, inspect.IntType) else value
    except ValueError as error:
        raise ValueError(f"{place}: {error}") from None


def _choices_of(kind: inspect.Type) -> list[object]:
    if isinstance(kind, inspect.EnumType):
        return [member.value for member in kind.cls]
    return list(kind.values) if isinstance(kind, inspect.LiteralType) else []


def _table(table: dict[str, Any], kind: _Table, place: str) -> dict[str, Any]:
    kinds = {field.encode_name: field.type for field in kind.fields}
    for key in table:
        if key not in kinds:
            where = f" in {place}" if place else ""
            raise ValueError(f"unknown field {key}{where}{choices(key, kinds)}")
    joint = " " if place[-1:].isdigit() else "." if place else ""
    return {key: _value(v, kinds[key], key, f"{place}{joint}{key}") for key, v in table.items()}
