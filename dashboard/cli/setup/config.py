"""`raftdeck config`: shows the settings and where each one comes from."""

import os
from dataclasses import fields
from typing import Any

import click
from click.core import ParameterSource

from cluster.common.files.paths import config_path
from cluster.emulator.status.tables import aligned
from dashboard.cli.common.commands import verb, verb_group
from dashboard.cli.common.options import all_of, json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.running import State
from dashboard.cli.common.settings import SETTINGS, setting_option


@verb_group("config", example="raftdeck config show")
def config() -> None:
    """Show settings; change them in the TOML file, by RAFTDECK_* variables, or by flags."""


@verb("path", example="raftdeck config path")
@click.pass_obj
def path(state: State) -> None:
    """Print where the settings file is, or would be."""
    click.echo(str(state.config or config_path()))


@verb("show", example="raftdeck config show\nRAFTDECK_NODES=5 raftdeck config show --json")
@all_of(*(setting_option(each.name) for each in SETTINGS))
@click.option(
    "-c",
    "where",
    metavar="NAME|DIR",
    help="As in other commands: --cluster, and also --name or --data.",
)
@json_option
@click.pass_context
def show(ctx: click.Context, /, as_json: bool, where: str | None, **values: Any) -> None:
    """Show every setting, its value, and where that comes from.

    With a cluster, the values stored in its data directory replace the defaults. A flag, a variable or the settings file
    wins over them, as in `raftdeck up`. For the knobs of a running cluster, use `raftdeck tune`.
    """
    from cluster.emulator.knobs.hardware import with_hardware

    if where is not None:
        for name in ("cluster", "data" if os.sep in where else "name"):
            if ctx.get_parameter_source(name) is not ParameterSource.COMMANDLINE:
                values[name] = where
                ctx.set_parameter_source(name, ParameterSource.COMMANDLINE)
    given = {name: value for name, value in values.items() if value is not None}
    resolved = with_hardware(given) if given.get("hardware") else {}
    chosen = where or given.get("cluster") or given.get("data") or given.get("name")
    stored = _stored(chosen) if chosen else {}
    rows = []
    for setting in SETTINGS:
        value = values[setting.name]
        source = "default" if value is None else _source(ctx, setting.name, setting.variable)
        if (found := resolved.get(setting.name)) and found != value:
            origin = f"hardware ({given['hardware']})"
            value, source = found, origin if value is None else f"{source} over {origin}"
        if value is None and setting.name in stored:
            value, source = stored[setting.name], "stored"
        rows.append((setting.name.replace("_", "-"), value, setting.default, source))
    if as_json:
        settings = {n: {"value": v, "default": d, "source": s} for n, v, d, s in rows}
        print_json({"schema": "raftdeck.config/1", "settings": settings})
        return
    table = [[n, d if v is None else _text(v), s] for n, v, d, s in rows]
    click.echo(aligned(["SETTING", "VALUE", "FROM"], table))


def _stored(cluster: str) -> dict[str, object]:
    """Return the settings that a cluster keeps in its data directory."""
    from cluster.emulator.local import data_dir_named
    from cluster.emulator.spec import load_spec
    from wal.policy import text_of_policy

    if not (place := data_dir_named(cluster)) or not (spec := load_spec(place)):
        note(f"no cluster {cluster!r} exists; a new one would get these settings")
        return {}
    found = {x.name: getattr(part, x.name) for part in (spec.wal, spec) for x in fields(part)}
    return found | {
        "data": str(place),
        "nodes": len(spec.node_ids),
        "wal": text_of_policy(spec.wal),
    }


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value) or "none"


def _source(ctx: click.Context, name: str, variable: str) -> str:
    source = ctx.get_parameter_source(name)
    if source is ParameterSource.COMMANDLINE:
        return "flag"
    if source is ParameterSource.ENVIRONMENT:
        return f"environment ({variable})"
    state = ctx.find_object(State)
    return f"file ({(state.config if state else None) or config_path()})"


config.add_command(path)
config.add_command(show)
