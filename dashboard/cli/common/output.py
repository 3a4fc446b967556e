"""Prints data on stdout, and everything else on stderr."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Iterator, Mapping
from typing import Any

import click

from cluster.system.exits import CommandError, Exit
from dashboard.cli.common import encoding


def print_json(document: Mapping[str, Any]) -> None:
    """Print one document on stdout; bytes that are no text appear as base64 strings."""
    click.echo(
        json.dumps(document, default=_plain, ensure_ascii=not encoding.is_unicode(sys.stdout))
    )


def _plain(value: object) -> str:
    import base64

    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return str(value)


def note(text: str) -> None:
    """Tell a person something: on stderr, as everything that is not data."""
    from cluster.system.text import printable

    with contextlib.suppress(OSError):  # the exit code speaks where nothing else can
        click.echo(printable(text, keep="\n\t"), err=True)


@contextlib.contextmanager
def file_errors(where: object, code: Exit = Exit.UNFIT) -> Iterator[None]:
    """Turn an `OSError` into a `CommandError` that begins with `where`."""
    try:
        yield
    except OSError as error:
        if str(where) == "-" and isinstance(error, BrokenPipeError):
            raise  # the reader of stdout has left; click ends quietly
        raise CommandError(code, f"{where}: {error.strerror}") from None
