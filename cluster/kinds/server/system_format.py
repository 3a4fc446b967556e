"""The format of a recipe with `[parts.NAME]` (docs/reference/recipes.md), and its checks."""

import re
from collections.abc import Mapping
from typing import Annotated, Any, Final, NamedTuple

import msgspec

from cluster.common.text.suggestions import choices
from cluster.emulator.status.selectors import is_selector
from cluster.kinds.server.recipe import Recipe, Words, converted, names_in, recipe_of
from node.config import NODES_MAX

_NAME: Final = re.compile(r"[a-z][a-z0-9_]{0,15}")
_RESERVED: Final = ("first", "others", "coordinator")
"""Words that have a meaning in recipes, or before the colon of a selector."""


class PartKeys(msgspec.Struct, frozen=True):
    """The keys that a `[parts.NAME]` has beside those of a recipe."""

    nodes: Annotated[int, msgspec.Meta(ge=1)] = 3
    recipe: str = ""
    after: tuple[str, ...] = ()
    args: Words = ()
    properties: dict[str, str | int | float | bool] = {}


class PartTable(NamedTuple):
    """A `[parts.NAME]`. `own` is None if it names another recipe."""

    keys: PartKeys
    own: Recipe | None


def tables_of(document: Mapping[str, Any]) -> dict[str, PartTable]:
    """Read the parts of a recipe, in its order. Raises ValueError."""
    for key in document:
        if key != "network" and key in (*Recipe.__struct_fields__, *PartKeys.__struct_fields__):
            raise ValueError(f"{key}: with parts, this belongs into one of the [parts.NAME]")
        if key not in (valid := ("parts", "clients", "network")):
            raise ValueError(f"unknown field {key}{choices(key, valid)}")
    parts = document["parts"]
    if not (isinstance(parts, dict) and parts and all(isinstance(x, dict) for x in parts.values())):
        raise ValueError("parts: write a table [parts.NAME] for each part, such as [parts.app]")
    tables = {}
    for name, table in parts.items():
        try:
            tables[name] = _table(name, table)
        except ValueError as error:
            raise ValueError(f"parts.{name}: {error}") from None
    if (total := sum(table.keys.nodes for table in tables.values())) > NODES_MAX:
        raise ValueError(
            f"parts: they have {total} nodes together; a cluster has at most {NODES_MAX}"
        )
    return tables


def _table(name: str, table: Mapping[str, Any]) -> PartTable:
    if not _NAME.fullmatch(name):
        raise ValueError(
            "a name has up to 16 small letters, digits and _, and begins with a letter"
        )
    if is_selector(name) or name in _RESERVED:
        raise ValueError(
            "this word has another meaning in selectors or recipes; choose another name"
        )
    if "network" in table:
        raise ValueError("network: all parts share one; move the key above the first table")
    own = {key: value for key, value in table.items() if key in PartKeys.__struct_fields__}
    rest = {key: value for key, value in table.items() if key not in own}
    for key in rest:
        if key not in Recipe.__struct_fields__:
            valid = dict.fromkeys((*PartKeys.__struct_fields__, *Recipe.__struct_fields__))
            raise ValueError(f"unknown field {key}{choices(key, valid)}")
    keys = converted(own, PartKeys, "")
    if keys.recipe and rest:
        advice = "give flags with `args`, or change a copy of that recipe"
        raise ValueError(f"{next(iter(rest))}: cannot be combined with `recipe`; {advice}")
    if not keys.recipe and not rest:
        raise ValueError('give `ports` and [[run]], or name a recipe, as in recipe = "etcd"')
    return PartTable(keys, None if keys.recipe else recipe_of(rest))


def check_tolerance(recipe: Recipe) -> None:
    """Raise ValueError if nothing tells a split brain of a part from a usual change of its leader."""
    role = recipe.role
    if role and role.leaders == 1 and not role.term and role.overlap_s is None:
        raise ValueError(
            "role: add overlap_s, the seconds for which an old leader of a correct program may still"
            " claim to lead beside the new one (its lease is a safe choice), or a pattern for `term`"
        )


def serving_part(chosen: object, recipes: Mapping[str, Recipe]) -> str:
    """Return the part that serves clients: `chosen`, or else the only one that no other uses. Raises ValueError."""
    if chosen is not None:
        if not isinstance(chosen, str) or chosen not in recipes:
            raise ValueError(f"clients: there is no part {chosen!r}{choices(str(chosen), recipes)}")
        return chosen
    used = {other for name, recipe in recipes.items() for other in _used_by(recipe) - {name}}
    if len(unused := [name for name in recipes if name not in used]) != 1:
        example = (unused or list(recipes))[-1]
        raise ValueError(
            f'name the part that serves clients above the first table, as in: clients = "{example}"'
        )
    return unused[0]


def _used_by(recipe: Recipe) -> set[str]:
    names = (name for _, template in recipe.templates() for name in names_in(template))
    addressed = (name.split(".")[1] for name in names if name.startswith("parts."))
    return {*recipe.after, *addressed, *(one.of for one in recipe.lists.values())}
