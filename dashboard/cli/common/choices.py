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


class _LowerCaseText(click.types.StringParamType):
    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the text in lower case."""
        return super().convert(value, param, ctx).lower()


class _ServerNameOrPath(click.Path):
    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Accept "etcd" and "kafka" in any case, unless a file has that name."""
        is_word = isinstance(value, str) and not os.path.exists(value)
        return super().convert(as_choice(value, APIS) if is_word else value, param, ctx)


def ignore_case(parameter: click.Parameter) -> None:
    """Let a parameter accept its choices, keywords or server names in any case. The command gets the usual spelling."""
    value_type = parameter.type
    member_types = value_type.types if isinstance(value_type, click.Tuple) else [value_type]
    for member_type in member_types:
        if isinstance(member_type, click.Choice):
            member_type.case_sensitive = False
    takes_keywords = not _FLAGS.isdisjoint(parameter.opts) or parameter.metavar in _METAVARS
    if value_type is click.STRING and takes_keywords:
        parameter.type = _LowerCaseText()
    elif "--server" in parameter.opts and type(value_type) is click.Path:
        parameter.type = _ServerNameOrPath(path_type=value_type.type)
