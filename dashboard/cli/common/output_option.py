"""The option for a file that a command writes after its work."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from cluster.common.exits import CommandError
from cluster.common.files.output_files import check_output
from cluster.common.files.output_kinds import OutputKind


def output_option(name: str, kind: OutputKind, text: str) -> Callable[[Any], Any]:
    """Return an option that refuses a wrong file before minutes are spent."""

    def checked(context: click.Context, _param: click.Parameter, path: Path | None) -> Path | None:
        if path is not None and not context.resilient_parsing:
            try:
                check_output(path, kind)
            except CommandError as error:
                raise click.BadParameter(str(error)) from None
        return path

    return click.option(
        name, type=click.Path(path_type=Path, dir_okay=False), callback=checked, help=text
    )
