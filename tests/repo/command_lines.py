"""Parses the command lines that pages show."""

import re
import shlex
from collections.abc import Iterator

import click

from dashboard.cli.main import raftdeck


def calls_in(line: str) -> Iterator[list[str]]:
    """Yield the arguments of each `raftdeck` in a line for the shell."""
    inner = r"\$\(([^()]*)\)"
    for part in [*re.findall(inner, line), re.sub(inner, "1", line)]:
        words = shlex.shlex(part, posix=True, punctuation_chars=True)
        words.whitespace_split = True
        for call in re.split(r"\0[;&|<>]+(?:\0|$)", "\0".join(words)):
            if found := re.match(r"(?:\w+=[^\0]*\0)*raftdeck\0(.*)", call):
                yield found[1].split("\0")


def parse(arguments: list[str]) -> None:
    """Let click read the arguments, and run nothing. Raises `click.UsageError`."""
    command: click.Command | None = raftdeck
    context = None
    while isinstance(command, click.Group):
        context = click.Context(command, context)
        if default := getattr(command, "default", None):
            is_named = arguments and not arguments[0].startswith("-")
            arguments = arguments if is_named else [default, *arguments]
        arguments = command.make_parser(context).parse_args(arguments)[1]
        if not arguments:
            return
        _, command, arguments = command.resolve_command(context, arguments)
    assert command is not None
    try:
        command.make_context(command.name, [a for a in arguments if a != "--help"], context).close()
    except click.MissingParameter:
        if "--help" not in arguments:
            raise
    except click.BadParameter as error:  # the files of a page do not exist here
        if error.param is None or not isinstance(error.param.type, click.Path | click.File):
            raise
