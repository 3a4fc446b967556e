"""`raftdeck doctor`: checks this machine."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.common.exits import Exit
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.settings import setting_option
from dashboard.entry.names import REMEDY, shared

if TYPE_CHECKING:
    from cluster.operate.doctor import Diagnosis


def findings_for(data_dir: Path) -> list[Diagnosis]:
    """Check this machine, and whether other distributions use the names of raftdeck's packages."""
    from cluster.operate.doctor import Diagnosis, examine

    if problems := shared():
        names = Diagnosis("package names", "unusual", "; ".join(problems), REMEDY)
    else:
        names = Diagnosis("package names", "fit", "no other distribution uses them")
    return [*examine(data_dir), names]


@verb("doctor", example="raftdeck doctor\nraftdeck doctor --data /mnt/fast --json")
@setting_option("data")
@json_option
@click.pass_context
def doctor(ctx: click.Context, /, data: str | None, as_json: bool) -> None:
    """Check whether this machine can run clusters, and measure its disk. Exits with 4 if not."""
    from cluster.common.files.paths import default_data_dir
    from cluster.emulator.status.tables import aligned
    from cluster.operate.doctor import document

    data_dir = Path(data).expanduser().absolute() if data else default_data_dir("deck")
    findings = findings_for(data_dir)
    answer = document(findings)
    if as_json:
        print_json(answer)
    else:
        click.echo(
            aligned(["CHECK", "", "FOUND"], [[f.name, f.verdict, f.found] for f in findings])
        )
        for finding in findings:
            if finding.remedy:
                note(f"{finding.name}: {finding.remedy}")
    if not answer["fit"]:
        note("this machine cannot run clusters: raftdeck up would fail")
        ctx.exit(int(Exit.UNFIT))
