"""The option for a file that a command writes after its work."""

import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click

from cluster.common.exits import CommandError
from cluster.common.files.output_files import check_output
from cluster.common.files.output_kinds import OutputKind
from dashboard.cli.common.commands import LateCheckedOption


def output_option(name: str, kind: OutputKind, text: str) -> Callable[[Any], Any]:
    """Return the option `name` for an output file, with the help `text`.

    The path is checked before the command's work begins: it must be writable, and must not be an input file.
    """

    def check(context: click.Context, option: click.Parameter) -> None:
        path = context.params[str(option.name)]
        if path is None:
            return
        others = [value for key, value in context.params.items() if key != option.name]
        if context.parent is not None:
            others += context.find_root().params.values()  # such as the settings file
        # A command that updates its output file also reads it, so that file may be an input.
        inputs = () if kind.if_exists == "update" else _files_named_in(others)
        try:
            check_output(path, kind, inputs)
        except CommandError as error:
            raise click.BadParameter(str(error), context, option) from None

    file_type = click.Path(path_type=Path, dir_okay=False)
    return click.option(name, cls=LateCheckedOption, check=check, type=file_type, help=text)


def _files_named_in(value: object) -> Iterator[Path]:
    """Yield the existing files that an argument names, as a whole or as one word, as in `--check "sh verify.sh"`."""
    if isinstance(value, list | tuple):
        for item in value:
            yield from _files_named_in(item)
    elif isinstance(value, str | Path):
        text = str(value)
        yield from (Path(name) for name in (text, *_words_of(text)) if os.path.isfile(name))


def _words_of(command: str) -> list[str]:
    """Return every part of a shell command that may be the name of a file, relative to the current directory."""
    command = re.sub(r'\$\{?RAFTDECK_CWD\}?"?/', "", command)
    quoted = [found[2] for found in re.finditer(r"""(['"])(.*?)\1""", command)]
    return [*quoted, *re.split(r"""[\s='";&|<>()]""", command)]
