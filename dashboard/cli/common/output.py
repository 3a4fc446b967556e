"""Prints data on stdout, and everything else on stderr.

An *advised command* is one that a message suggests, as in "see: raftdeck status". Where it would act on another
cluster than the running command does, `addressed` adds the option that names the cluster.
"""

import contextlib
import json
import sys
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import click

from cluster.common.exits import CommandError, Exit

_TO_COPY: Final = ("report: ", "repeat: ", "to inject ", "with: ", "raftdeck ")
"""Markers of a line with a path or a command. Users copy such a line, so it is never wrapped."""
_INDENT_MIN: Final = 10


def is_unicode(stream: object) -> bool:
    """Tell whether a stream has a Unicode encoding. One without an encoding counts as UTF-8."""
    return (getattr(stream, "encoding", None) or "utf-8").lower().startswith("utf")


def print_json(document: Mapping[str, Any]) -> None:
    """Print one document on stdout. Values of type `bytes` appear as base64 strings."""
    click.echo(_as_json(document))


def print_json_list(head: Mapping[str, Any], name: str, items: Iterable[object]) -> None:
    """Print one JSON object: the fields of `head`, the list `name`, which is streamed from `items`, and its `count`.

    Nothing is printed before the first item has arrived, so an early error leaves stdout empty.
    """
    opening = _as_json({**head, name: []}).removesuffix("]}")  # ends with the list's "["
    count = 0
    for item in items:
        separator = ", " if count else opening
        sys.stdout.write(separator + _as_json(item))
        count += 1
    if count == 0:
        sys.stdout.write(opening)
    click.echo(f'], "count": {count}}}')


def _as_json(value: object) -> str:
    return json.dumps(value, default=_json_fallback, ensure_ascii=not is_unicode(sys.stdout))


def _json_fallback(value: object) -> str:
    """Convert a value that JSON has no type for: bytes to base64, anything else to its text."""
    import base64

    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return str(value)


def name_in_advice(cluster: str) -> None:
    """Remember the cluster that advised commands in later messages must act on, unless one is already known."""
    state = click.get_current_context().obj
    state.cluster = state.cluster or cluster


def addressed(text: str) -> str:
    """Return the message, with the current cluster added to each `raftdeck` command in it that needs it."""
    ctx = click.get_current_context(silent=True)
    return str(ctx.obj.addressed(text)) if ctx and ctx.obj else text


def note(text: str) -> None:
    """Print a message for the user on stderr, with control characters escaped."""
    from cluster.common.text.plain import printable

    with contextlib.suppress(OSError):  # stderr is closed; the exit code still reports errors
        click.echo(printable(addressed(text), keep="\n\t"), err=True)


@contextlib.contextmanager
def noting_interrupt(text: str) -> Iterator[None]:
    """Print `text`, unless it is empty, if Ctrl-C ends the block."""
    try:
        yield
    except KeyboardInterrupt:
        if text:
            note(text)
        raise


def fitted(verdict: str) -> str:
    """Wrap the text of a verdict to the terminal's width, if both stdout and stderr are terminals."""
    import shutil

    from cluster.common.text import widths

    if not all(stream and stream.isatty() for stream in (sys.stdout, sys.stderr)):
        return verdict
    width = shutil.get_terminal_size().columns
    lines = []
    for line in verdict.split("\n"):
        if widths.cells(line) <= width or any(marker in line for marker in _TO_COPY):
            lines.append(line)
        else:
            lines += widths.wrap(line, width, _hanging_indent(line, width), break_long_words=False)
    return "\n".join(lines)


def _hanging_indent(line: str, width: int) -> str:
    """Return the indent for the continuation of a wrapped line.

    A table row continues below its last column, if that column has more than a third of the width.
    """
    own_indent = len(line) - len(line.lstrip())
    indent = max(_INDENT_MIN, own_indent + 2)
    last_cell = line.rpartition("  ")[2]  # two spaces separate the columns
    last_column = len(line) - len(last_cell)
    if 3 * last_column < 2 * width:  # it begins in the first two thirds
        indent = max(indent, last_column)
    return " " * indent


@contextlib.contextmanager
def file_errors(where: object, code: Exit = Exit.UNFIT) -> Iterator[None]:
    """Turn an `OSError` into a `CommandError` that begins with `where`."""
    try:
        yield
    except OSError as error:
        raise CommandError(code, f"{where}: {error.strerror}") from None
