"""`raftdeck tune`, made from `cluster.knobs.table`."""

from __future__ import annotations

import sys
from dataclasses import asdict
from typing import Any

import click

from cluster.knobs.table import KNOBS, read_changes
from cluster.system.exits import OperationFailedError
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import all_of, cluster_option, json_option
from dashboard.cli.common.output import note, print_json

# The prefix keeps the settings file, which has defaults for `up`, from turning knobs of the same name.
_knob_options = all_of(
    *(
        click.option(
            knob.flag, f"knob_{name}", metavar=knob.kind, help=f"{knob.help} Values: {knob.values}."
        )
        for name, knob in KNOBS.items()
    )
)


@verb(
    "tune",
    example="raftdeck tune\nraftdeck tune --load on --writers 1000 --sync-ms 4 --sync naive\n"
    "raftdeck tune --sync group --batch 10 --wait-ms 5\nraftdeck tune --nodes 7\n"
    "raftdeck tune --wal io=direct --restart",
)
@_knob_options
@click.option("--unsafe", is_flag=True, help="Confirm a policy that gives up durability.")
@click.option(
    "--restart", is_flag=True, help="Restart the nodes one by one, if the change needs it."
)
@cluster_option
@json_option
def tune(
    *, unsafe: bool, restart: bool, cluster: str | None, as_json: bool, **given: str | None
) -> None:
    """Change the settings of a running cluster; without options, show them.

    The changes last until the cluster goes down. Only the number of nodes stays after that.
    """
    from cluster.view.tables import aligned, knob_lines

    changes: dict[str, Any] = read_changes(
        {name.removeprefix("knob_"): text for name, text in given.items() if text is not None}
    )
    found = attach(cluster)
    for name, value in changes.items():
        if (warning := KNOBS[name].warning(value)) and not unsafe and sys.stdin.isatty():
            unsafe = click.confirm(f"{warning.capitalize()}. Continue?", err=True)
            if not unsafe:
                raise OperationFailedError("nothing was changed")
    try:
        knobs = found.tune(unsafe=unsafe, restart=restart, **changes)
    except KeyboardInterrupt:
        if changes:
            note("an interrupt does not cancel the change; follow it with: raftdeck status")
        raise
    frame = found.last_frame()
    if as_json:
        load = None if frame.load is None else asdict(frame.load)
        print_json({"schema": "raftdeck.tune/1", "knobs": asdict(knobs), "load": load})
        return
    shown = [KNOBS[name] for name in changes or KNOBS if not KNOBS[name].refusal(frame.kind)]
    click.echo(aligned(("KNOB", "VALUE"), [(x.flag, x.show(x.of(knobs))) for x in shown]))
    in_force = (
        knobs if changes else frame.knobs or knobs
    )  # the frame also knows of nodes that do not sync yet
    for line in knob_lines(in_force, None if changes else frame.load, frame.kind):
        note(line)
