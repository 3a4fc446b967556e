"""Lets every choice on the command line be written in any case. `Verb` applies it to all its parameters.

The words of faults, knobs and files are read elsewhere, with `cluster.common.text.suggestions.as_choice`.
"""

import os
from typing import Any, Final, override

import click

from cluster.common.files.endpoints import APIS
from cluster.common.text.suggestions import as_choice

_FLAGS: Final = frozenset((
    "--availability", "--concurrency", "--consistency-models", "--nemesis", "--profile", "--topology", "--wait",
))  # fmt: skip
_METAVARS: Final = ("WHERE", "LIST")
"""Options with these flags or metavars take a text that consists of raftdeck's own words, in lower case."""


class _Words(click.types.StringParamType):
    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(value, param, ctx).lower()


class _Server(click.Path):
    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        is_word = isinstance(value, str) and not os.path.exists(value)
        return super().convert(as_choice(value, APIS) if is_word else value, param, ctx)


def ignore_case(parameter: click.Parameter) -> None:
    """Let a parameter accept its choices in any case. The verb gets them as they are declared."""
    kind = parameter.type
    for one in kind.types if isinstance(kind, click.Tuple) else [kind]:
        if isinstance(one, click.Choice):
            one.case_sensitive = False
    if kind is click.STRING and (_FLAGS & {*parameter.opts} or parameter.metavar in _METAVARS):
        parameter.type = _Words()
    elif "--server" in parameter.opts and type(kind) is click.Path:
        parameter.type = _Server(path_type=kind.type)
