"""`raftdeck claims`: what the source documents say, and what raftdeck found."""

from __future__ import annotations

import shutil
import textwrap
from dataclasses import asdict
from itertools import groupby

import click

from cluster.exits import CommandError, Exit
from dashboard.cli.support import json_option, print_json, verb


@verb("claims", example="raftdeck claims\nraftdeck claims throughput --json")
@click.argument("source", default="", metavar="[SOURCE]")
@json_option
def claims_command(source: str, *, as_json: bool) -> int:
    """Show the claims of the source documents, each with its verdict.

    The verdicts come from earlier measurements. Each claim has a command that measures it on your
    machine. SOURCE is a part of the name of a document.
    """
    from cluster.bench.claims import claims

    found = [claim for claim in claims() if source.lower() in claim.source.lower()]
    if not found:
        known = ", ".join(dict.fromkeys(claim.source for claim in claims()))
        raise CommandError(Exit.USAGE, f"no source has {source!r} in its name; there are: {known}")
    if as_json:
        print_json({"schema": "raftdeck.claims/1", "claims": [asdict(claim) for claim in found]})
        return Exit.HELD
    width, indent = min(110, max(60, shutil.get_terminal_size().columns)), " " * 18
    for name, own in groupby(found, lambda claim: claim.source):
        click.echo(f"From {name}\n")
        for claim in own:
            lines = ((f"  {claim.verdict:<16}", claim.sentence), (indent, f"Why: {claim.reason}"))
            for head, text in lines:
                click.echo(
                    textwrap.fill(text, width, initial_indent=head, subsequent_indent=indent)
                )
            click.echo(f"{indent}$ {claim.command}\n")
    return Exit.HELD
