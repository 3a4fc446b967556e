"""`raftdeck doctor`: checks this machine."""

from pathlib import Path

import click

from cluster.common.exits import Exit
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.settings import setting_option


@verb("doctor", example="raftdeck doctor\nraftdeck doctor --data /mnt/fast --json")
@setting_option("data")
@json_option
@click.pass_context
def doctor(ctx: click.Context, /, data: str | None, as_json: bool) -> None:
    """Check whether this machine can run clusters, and measure its disk. Exits with 4 if not."""
    from cluster.common.files.paths import default_data_dir
    from cluster.emulator.status.tables import aligned
    from cluster.operate.doctor import document, examine

    # Without --data, check the disk on which a cluster with the default name, "deck", would be.
    data_dir = Path(data).expanduser().absolute() if data else default_data_dir("deck")
    findings = examine(data_dir)
    report = document(findings)
    if as_json:
        print_json(report)
    else:
        rows = [[finding.name, finding.verdict, finding.found] for finding in findings]
        click.echo(aligned(["CHECK", "", "FOUND"], rows))
        for finding in findings:
            if finding.remedy:
                note(f"{finding.name}: {finding.remedy}")
    if not report["fit"]:
        note("this machine cannot run clusters: raftdeck up would fail")
        ctx.exit(int(Exit.UNFIT))
