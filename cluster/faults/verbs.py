"""The verbs of `cluster.faults.actions` as methods: `cluster.net.delay("leader", by="50ms", seconds=2)`.

`cluster.faults.typed_verbs` has their signatures, for editors and type checkers.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from cluster.faults.actions import ACTIONS, ACTIONS_BY_COMMAND, Action, ActionResult, Group
from cluster.faults.options import OPTIONS


class Verbs:
    """The verbs of one group. They take what the command line takes, and raise `CommandError`.

    A keyword is the flag without its dashes; `--for` is `seconds`. A time is a number of seconds, or a
    text such as "50ms". A selector may be the number of a node, or a list of them.
    """

    def __init__(self, group: Group, act: Callable[..., ActionResult]) -> None:
        self._group = group
        self._act = act

    def __dir__(self) -> list[str]:
        return [action.word for action in ACTIONS if action.group == self._group]

    if not TYPE_CHECKING:  # a type checker would accept every name

        def __getattr__(self, word: str) -> Callable[..., ActionResult]:
            return self._method(word)

    def _method(self, word: str) -> Callable[..., ActionResult]:
        verb = ACTIONS_BY_COMMAND.get(f"{self._group} {word}")
        if verb is None:
            raise AttributeError(
                f"{self._group} has no verb {word!r}; it has: {', '.join(dir(self))}"
            )
        names = keywords(verb)

        def run(selector: object, *, seed: int | None = None, **given: object) -> ActionResult:
            if unknown := sorted(given.keys() - names.keys()):
                raise TypeError(
                    f"{word} takes no {unknown[0]!r}, but: {', '.join([*names, 'seed'])}"
                )
            options = {names[keyword]: _text(value) for keyword, value in given.items()}
            return self._act(verb.name, _text(selector), seed=seed, **options)

        run.__doc__ = f"{verb.help} Keywords: {', '.join([*names, 'seed'])}."
        return run


def keywords(verb: Action) -> dict[str, str]:
    """Return the keywords of a verb's method, each with the name of its option."""
    return {
        "seconds" if name == "for_ms" else OPTIONS[name].flag.lstrip("-").lower(): name
        for name in verb.options
    }


def _text(value: object) -> str:
    if isinstance(value, Collection) and not isinstance(value, str | bytes):
        return ",".join(map(str, value))
    return str(value)
