"""Rules for the values of settings.

A dataclass declares them in the annotations of its fields:

    groups: Annotated[int, Between(1, GROUPS_MAX)] = 1
    slow: bool = False

A plain `bool`, `str` or `Literal` needs no rule: its type is checked. `first_problem` applies all rules of an object.

`msgspec.Meta` could state the ranges, but it checks only decoded documents, not direct calls, and its
errors give no advice.
"""

import re
from collections.abc import Sequence
from dataclasses import Field, fields
from functools import cache
from typing import TYPE_CHECKING, Annotated, Any, Literal, Protocol, get_args, get_origin

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


class Rule(Protocol):
    """A condition on the value of one setting."""

    def problem(self, value: object) -> str | None:
        """Say what is wrong with a value, and what is allowed. Return None if the value is valid."""


class Between:
    """An integer from `low` to `high`, or the integer `unset`, which switches the setting off."""

    def __init__(self, low: int, high: int, *, unset: int | None = None) -> None:
        self._low = low
        self._high = high
        self._unset = unset

    def problem(self, value: object) -> str | None:
        """See `Rule`. The exact type is required, because True and 1.0 equal 1."""
        if type(value) is int and (self._low <= value <= self._high or value == self._unset):
            return None
        return f"expected an integer from {self._low} to {self._high}, got {value!r}"


class NumberBetween:
    """An integer or a float from `low` to `high`."""

    def __init__(self, low: float, high: float) -> None:
        self._low = low
        self._high = high

    def problem(self, value: object) -> str | None:
        """See `Rule`."""
        is_bool = isinstance(value, bool)
        if isinstance(value, int | float) and not is_bool and self._low <= value <= self._high:
            return None
        return f"{value!r} is not from {self._low} to {self._high}"


class OneOf:
    """One of the strings in `choices`, or the string `unset`, which switches the setting off."""

    def __init__(self, choices: Sequence[str], *, unset: str | None = None) -> None:
        self.choices = tuple(choices)
        self._unset = unset

    def problem(self, value: object) -> str | None:
        """See `Rule`."""
        if isinstance(value, str) and (value in self.choices or value == self._unset):
            return None
        return f"{value!r:.40} is not one of {', '.join(self.choices)}"


class Matches:
    """A string that matches a regular expression. `description` completes the sentence "VALUE is not ..."."""

    def __init__(self, pattern: str, description: str) -> None:
        self._pattern = pattern
        self._description = description

    def problem(self, value: object) -> str | None:
        """See `Rule`."""
        if isinstance(value, str) and re.fullmatch(self._pattern, value):
            return None
        return f"{value!r:.40} is not {self._description}"


class InstanceOf:
    """An instance of one of `types`. `description` completes the sentence "VALUE is not ..."."""

    def __init__(self, *types: type, description: str) -> None:
        self._types = types
        self._description = description

    def problem(self, value: object) -> str | None:
        """See `Rule`."""
        if isinstance(value, self._types):
            return None
        return f"{value!r:.40} is not {self._description}"


class ListOf:
    """A tuple or list whose items all follow `item_rule`. `description` names the items, in the plural."""

    def __init__(self, item_rule: Rule, description: str) -> None:
        self._item_rule = item_rule
        self._description = description

    def problem(self, value: object) -> str | None:
        """See `Rule`."""
        if isinstance(value, tuple | list) and not any(map(self._item_rule.problem, value)):
            return None
        return f"expected a list of {self._description}, got {value!r:.40}"


class _AnyString:
    """The rule of a field that is declared as a plain `str`."""

    def problem(self, value: object) -> str | None:
        return None if isinstance(value, str) else f"expected a str, got {value!r:.40}"


_RULES_OF_PLAIN_TYPES: dict[object, Rule] = {
    bool: InstanceOf(bool, description="true or false"),
    str: _AnyString(),
}


def first_problem(settings: DataclassInstance) -> str | None:
    """Check each field against its declaration. Return "NAME: PROBLEM" for the first wrong one, or None."""
    for name, rule in _rules_by_name(type(settings)).items():
        if problem := rule.problem(getattr(settings, name)):
            return f"{name}: {problem}"
    return None


def choices_of(setting: Field[Any]) -> tuple[str, ...]:
    """Return the strings that a setting allows; none unless its rule is `OneOf`."""
    rule = _rule_of(setting)
    return rule.choices if isinstance(rule, OneOf) else ()


def plain_type(setting: Field[Any]) -> object:
    """Return the declared type of a setting without its rule."""
    return get_args(setting.type)[0] if get_origin(setting.type) is Annotated else setting.type


def _rule_of(setting: Field[Any]) -> Rule | None:
    """Return the rule in a setting's annotation, or else the rule of its type, if there is one."""
    if get_origin(setting.type) is Annotated:
        rule: Rule = get_args(setting.type)[1]
        return rule
    if get_origin(setting.type) is Literal:
        return OneOf(get_args(setting.type))
    return _RULES_OF_PLAIN_TYPES.get(setting.type)


@cache
def _rules_by_name(settings_class: type[DataclassInstance]) -> dict[str, Rule]:
    rules = {setting.name: _rule_of(setting) for setting in fields(settings_class)}
    return {name: rule for name, rule in rules.items() if rule is not None}
