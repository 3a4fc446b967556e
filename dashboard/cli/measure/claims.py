"""`raftdeck claims`: what the source documents say, and what raftdeck found.

A run is a command whose measurement decides some claims. A finding is a claim with its verdict.
"""

import shutil
from pathlib import Path
from typing import Any

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import CLAIM_RESULTS, CLAIMS_PAGE
from dashboard.cli.common import progress
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.output_option import output_option
from dashboard.cli.measure.execution import scratch
from dashboard.cli.measure.options import data_option

_FILE = click.Path(path_type=Path, dir_okay=False)


@verb(
    "claims",
    example="raftdeck claims --verdict refuted\nraftdeck claims --run cwal\n"
    "raftdeck claims --run --out mine.json\nraftdeck claims --results mine.json dlog --json",
)
@click.argument("source", default="", metavar="[SOURCE]")
@click.option("--run", is_flag=True, help="Measure on this machine. Stop other work first.")
@click.option(
    "--quick", is_flag=True, help="With --run: shorter benches, which give results but no verdicts."
)
@output_option("--out", CLAIM_RESULTS, "With --run: add the results to this file.")
@click.option("--results", type=_FILE, help="Show the results in this file. [those of raftdeck]")
@output_option("--markdown", CLAIMS_PAGE, "Also write all claims to this page.")
@click.option(
    "--verdict",
    type=click.Choice(
        [
            "reproduced",
            "refuted",
            "needs-other-hardware",
            "not-built",
            "inconclusive",
            "no-testable-claim",
        ]
    ),
    metavar="VERDICT",
    help="Show only claims with this verdict: reproduced, refuted, or a reason for none, such as not-built.",
)
@data_option
@json_option
def claims_command(
    source: str,
    *,
    run: bool,
    out: Path | None,
    markdown: Path | None,
    as_json: bool,
    **options: Any,
) -> int:
    """Show the claims of the source documents: reproduced, refuted, or why there is no verdict.

    Without --run, the verdicts come from the measurements that come with raftdeck. SOURCE is a part of
    the name of a document. docs/reference/claims.md tells what --run needs.

    Exit codes: 0 no measurement is missing, 3 a claim was not measured.
    """
    from cluster.bench.claims import claims
    from cluster.bench.claims import page as claims_page
    from cluster.bench.report import commit
    from dashboard.cli.measure.claims_run import Runner, measure_all

    all_claims = claims.table().claim
    chosen = [claim for claim in all_claims if source.lower() in claim.source.lower()]
    if not chosen:
        known = ", ".join(dict.fromkeys(claim.source for claim in all_claims))
        raise CommandError(Exit.USAGE, f"no source has {source!r} in its name; there are: {known}")
    if not run and (out or options["quick"] or options["data"]):
        raise CommandError(Exit.USAGE, "--quick, --out and --data need --run")
    if run and options["results"]:
        raise CommandError(Exit.USAGE, "--results shows a file; with --run, use --out")
    if markdown and markdown.resolve() == (out or options["results"] or claims.SHIPPED).resolve():
        raise CommandError(Exit.USAGE, f"--markdown {markdown} would overwrite the results")
    failures: dict[str, str] = {}
    if run:
        stored = claims.read_results(out) if out and out.exists() else {}
        needed_runs = {claim.run: claims.table().run[claim.run] for claim in chosen if claim.run}
        with progress.showing("measuring"), scratch(options["data"]) as directory:
            runner = Runner(directory, commit(), options["quick"], note)
            runs, failures = measure_all(runner, needed_runs, stored, out)
    else:
        runs = stored = claims.read_results(options["results"] or claims.SHIPPED)
    findings = claims.findings(chosen, runs, failures)
    shown = [
        finding
        for finding in findings
        if options["verdict"] in (None, finding.outcome.replace(" ", "-"))
    ]
    if as_json:
        print_json(claims_page.as_document(shown))
    else:
        # Use the terminal's width, within limits that keep the text readable.
        width = min(110, max(60, shutil.get_terminal_size().columns))
        show = click.echo if run or markdown else click.echo_via_pager
        show(claims_page.as_text(shown, width))
    if markdown:
        # The page has all claims with the stored results, whatever SOURCE and --verdict select.
        page = claims_page.as_markdown(claims.findings(all_claims, stored, {}))
        write_output(markdown, CLAIMS_PAGE, page, tell=note)
    is_complete = all(
        finding.verdict is not claims.ClaimVerdict.NOT_MEASURED for finding in findings
    )
    return Exit.HELD if is_complete else Exit.UNKNOWN
