"""`raftdeck claims`: what the source documents say, and what raftdeck found."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from cluster.exits import CommandError, Exit
from dashboard.cli.bench import data_option, new_file, scratch
from dashboard.cli.support import json_option, note, print_json, verb

if TYPE_CHECKING:
    from cluster.bench.claims import Measurement
    from dashboard.cli.claims_run import Runner

_FILE = click.Path(path_type=Path, dir_okay=False)


@verb(
    "claims",
    example="raftdeck claims --verdict refuted\nraftdeck claims --run --quick cwal\n"
    "raftdeck claims --run --quick --out mine.json\nraftdeck claims --results mine.json dlog --json",
)
@click.argument("source", default="", metavar="[SOURCE]")
@click.option("--run", is_flag=True, help="Measure on this machine. Stop other work first.")
@click.option(
    "--quick", is_flag=True, help="With --run: less data and fewer rounds, at most 20 minutes."
)
@click.option(
    "--out", type=_FILE, callback=new_file, help="With --run: add the results to this file."
)
@click.option("--results", type=_FILE, help="Show the results in this file. [those of raftdeck]")
@click.option(
    "--markdown", type=_FILE, callback=new_file, help="Also write all claims to this page."
)
@click.option(
    "--verdict",
    type=click.Choice(["reproduced", "refuted"]),
    help="Show only claims with this verdict.",
)
@data_option
@json_option
def claims_command(
    source: str, *, run: bool, out: Path | None, markdown: Path | None, as_json: bool, **given: Any
) -> int:
    """Show the claims of the source documents: reproduced, refuted, or out of reach here.

    Without --run, the verdicts come from the measurements that come with raftdeck. SOURCE is a part of
    the name of a document. docs/claims.md tells what --run needs.

    Exit codes: 0 every claim has a verdict, 3 a claim was not measured.
    """
    from cluster.bench import claims, claims_page
    from cluster.bench.report import commit
    from dashboard.cli.claims_run import Runner

    every = claims.table().claim
    chosen = [claim for claim in every if source.lower() in claim.source.lower()]
    if not chosen:
        known = ", ".join(dict.fromkeys(claim.source for claim in every))
        raise CommandError(Exit.USAGE, f"no source has {source!r} in its name; there are: {known}")
    if not run and (out or given["quick"] or given["data"]):
        raise CommandError(Exit.USAGE, "--quick, --out and --data need --run")
    if run and given["results"]:
        raise CommandError(Exit.USAGE, "--results shows a file; with --run, use --out")
    if markdown and markdown.resolve() == (out or given["results"] or claims.SHIPPED).resolve():
        raise CommandError(Exit.USAGE, f"--markdown {markdown} would overwrite the results")
    failures: dict[str, str] = {}
    if run:
        stored = claims.read_results(out) if out and out.exists() else {}
        names = list(dict.fromkeys(claim.run for claim in chosen if claim.run))
        with scratch(given["data"]) as directory:
            runner = Runner(directory, commit(), given["quick"], note)
            runs, failures = _measure(runner, names, stored, out)
    else:
        runs = stored = claims.read_results(given["results"] or claims.SHIPPED)
    found = claims.findings(chosen, runs, failures)
    shown = [finding for finding in found if given["verdict"] in (None, finding.verdict)]
    if as_json:
        print_json(claims_page.as_document(shown))
    else:
        width = min(110, max(60, shutil.get_terminal_size().columns))
        click.echo(claims_page.as_text(shown, width))
    if markdown:
        _write(markdown, claims_page.as_markdown(claims.findings(every, stored, {})).encode())
    is_complete = all(finding.verdict is not claims.Verdict.NOT_MEASURED for finding in found)
    return Exit.HELD if is_complete else Exit.UNKNOWN


def _measure(
    runner: Runner, names: Sequence[str], stored: dict[str, Measurement], out: Path | None
) -> tuple[dict[str, Measurement], dict[str, str]]:
    """Return the new measurements, and the reasons of the failed ones. Add the good ones to `stored` and `out`."""
    from cluster.bench.claims import encode_results, table
    from dashboard.cli.claims_run import lost_claims

    runs, failures = {}, {}
    for number, name in enumerate(names, 1):
        note(f"[{number}/{len(names)}] {name}")
        try:
            runs[name] = runner.measure(table().run[name])
        except CommandError as error:
            failures[name] = str(error)
            kept = f" {out} keeps the earlier result." if name in stored else ""
            note(f"  not measured: {error}{kept}")
            continue
        if name in stored and (lost := lost_claims(name, stored[name], runs[name])):
            note(f"  {out} keeps the earlier result, because this run lacks: {', '.join(lost)}")
            continue
        stored[name] = runs[name]
        if out:
            _write(out, encode_results(stored))
    return runs, failures


def _write(path: Path, content: bytes) -> None:
    """Replace a file in one step, so that a full disk or Ctrl-C leaves the old one."""
    draft = path.with_name(f".{path.name}.new")
    try:
        if path.exists() and not path.is_file():
            path.write_bytes(content)  # a pipe or a device must stay what it is
        else:
            draft.write_bytes(content)
            draft.replace(path)
    except OSError as error:
        raise CommandError(Exit.UNFIT, f"{path}: {error.strerror}") from None
    finally:
        with contextlib.suppress(OSError):  # it is gone after a success
            draft.unlink()
