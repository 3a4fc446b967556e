"""Prints data on stdout, and everything else on stderr."""

import contextlib
import json
import sys
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import click

from cluster.common.exits import CommandError, Exit

_TO_COPY: Final = ("report: ", "repeat: ", "to inject ", "with: ", "raftdeck ")
"""A line with a path or a command is pasted, so it gets no line break."""


def is_unicode(stream: object) -> bool:
    """Tell whether a stream can carry every character."""
    return (getattr(stream, "encoding", None) or "utf-8").lower().startswith("utf")


def print_json(document: Mapping[str, Any]) -> None:
    """Print one document on stdout; bytes that are no text appear as base64 strings."""
    click.echo(_as_json(document))


def print_json_list(head: Mapping[str, Any], name: str, items: Iterable[object]) -> None:
    """Print one document with a list that is never in memory as a whole, and then its `count`.

    Nothing is printed before the first item has arrived, so an early error leaves stdout empty.
    """
    opening, count = _as_json({**head, name: []}).removesuffix("]}"), 0
    for count, item in enumerate(items, 1):
        sys.stdout.write((opening if count == 1 else ", ") + _as_json(item))
    click.echo(f'{"" if count else opening}], "count": {count}}}')


def _as_json(value: object) -> str:
    return json.dumps(value, default=_plain, ensure_ascii=not is_unicode(sys.stdout))


def _plain(value: object) -> str:
    import base64

    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return str(value)


def advise_on(cluster: str) -> None:
    """Name the cluster that the advice of this verb is about, where `--cluster` has not."""
    state = click.get_current_context().obj
    state.cluster = state.cluster or cluster


def addressed(text: str) -> str:
    """Return a message whose advised commands act on the cluster of the running verb."""
    ctx = click.get_current_context(silent=True)
    return str(ctx.obj.addressed(text)) if ctx and ctx.obj else text


def note(text: str) -> None:
    """Tell a person something: on stderr, as everything that is not data."""
    from cluster.common.text.plain import printable

    with contextlib.suppress(OSError):  # the exit code speaks where nothing else can
        click.echo(printable(addressed(text), keep="\n\t"), err=True)


@contextlib.contextmanager
def noting_interrupt(text: str) -> Iterator[None]:
    """Tell a person something if Ctrl-C ends the block, such as what continues."""
    try:
        yield
    except KeyboardInterrupt:
        if text:
            note(text)
        raise


def fitted(verdict: str) -> str:
    """Return a verdict whose long lines break between words, if all output goes to a terminal."""
    import shutil

    from cluster.common.text import widths

    if not all(stream and stream.isatty() for stream in (sys.stdout, sys.stderr)):
        return verdict
    width, lines = shutil.get_terminal_size().columns, list[str]()
    for line in verdict.split("\n"):
        if widths.cells(line) <= width or any(mark in line for mark in _TO_COPY):
            lines.append(line)
            continue
        last_column = len(line) - len(line.rpartition("  ")[2])  # of a row in a table
        hanging = last_column if 3 * last_column < 2 * width else 0
        indent = " " * max(10, len(line) - len(line.lstrip()) + 2, hanging)
        lines += widths.wrap(line, width, indent, break_long_words=False)
    return "\n".join(lines)


@contextlib.contextmanager
def file_errors(where: object, code: Exit = Exit.UNFIT) -> Iterator[None]:
    """Turn an `OSError` into a `CommandError` that begins with `where`."""
    try:
        yield
    except OSError as error:
        raise CommandError(code, f"{where}: {error.strerror}") from None
