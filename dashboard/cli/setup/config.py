"""`raftdeck config`: shows the settings and where each one comes from."""

import os
from dataclasses import fields
from typing import Any, NamedTuple

import click
from click.core import ParameterSource

from cluster.common.files.paths import config_path
from cluster.emulator.status.tables import aligned
from dashboard.cli.common.commands import verb, verb_group
from dashboard.cli.common.options import all_of, json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.running import State
from dashboard.cli.common.settings import SETTINGS, setting_option


class _Row(NamedTuple):
    """One setting, as `config show` prints it."""

    name: str
    value: object
    """None if the default applies."""
    default: str
    source: str


@verb_group("config", example="raftdeck config show")
def config() -> None:
    """Show settings; change them in the TOML file, by RAFTDECK_* variables, or by flags."""


@verb("path", example="raftdeck config path")
@click.pass_obj
def path(state: State) -> None:
    """Print where the settings file is, or would be."""
    click.echo(str(state.config or config_path()))


@verb("show", example="raftdeck config show\nRAFTDECK_NODES=5 raftdeck config show --json")
@all_of(*(setting_option(setting.name) for setting in SETTINGS))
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
    if where is not None:
        # -c sets --cluster, and also --data if it is a path, or else --name. An explicit flag wins over it.
        for name in ("cluster", "data" if os.sep in where else "name"):
            if ctx.get_parameter_source(name) is not ParameterSource.COMMANDLINE:
                values[name] = where
                ctx.set_parameter_source(name, ParameterSource.COMMANDLINE)
    given = {name: value for name, value in values.items() if value is not None}
    cluster = where or given.get("cluster") or given.get("data") or given.get("name")
    rows = _rows(ctx, given, cluster)
    if as_json:
        settings = {
            row.name: {"value": row.value, "default": row.default, "source": row.source}
            for row in rows
        }
        print_json({"schema": "raftdeck.config/1", "settings": settings})
        return
    table = [
        [row.name, row.default if row.value is None else _format_value(row.value), row.source]
        for row in rows
    ]
    click.echo(aligned(["SETTING", "VALUE", "FROM"], table))


def _rows(ctx: click.Context, given: dict[str, Any], cluster: str | None) -> list[_Row]:
    """Return a row with the value and the source of every setting.

    `given` has the values from flags, environment variables and the settings file. The profile that --hardware names
    is merged into them. A setting that still has no value takes the one that `cluster` has stored.
    """
    from cluster.emulator.knobs.hardware import with_hardware

    with_profile = with_hardware(given) if given.get("hardware") else {}
    stored = _stored(cluster) if cluster else {}
    rows = []
    for setting in SETTINGS:
        value = given.get(setting.name)
        source = "default" if value is None else _source(ctx, setting.name, setting.variable)
        profile_value = with_profile.get(setting.name)
        if profile_value and profile_value != value:
            profile = f"hardware ({given['hardware']})"
            source = profile if value is None else f"{source} over {profile}"
            value = profile_value
        if value is None and setting.name in stored:
            value = stored[setting.name]
            source = "stored"
        rows.append(_Row(setting.name.replace("_", "-"), value, setting.default, source))
    return rows


def _stored(cluster: str) -> dict[str, object]:
    """Return the settings that a cluster keeps in its data directory, by name; none if it does not exist."""
    from cluster.emulator.local import data_dir_named
    from cluster.emulator.spec import load_spec
    from wal.policy import text_of_policy

    data_dir = data_dir_named(cluster)
    spec = load_spec(data_dir) if data_dir else None
    if spec is None:
        note(f"no cluster {cluster!r} exists; a new one would get these settings")
        return {}
    wal_settings = {field.name: getattr(spec.wal, field.name) for field in fields(spec.wal)}
    cluster_settings = {field.name: getattr(spec, field.name) for field in fields(spec)}
    return {
        **wal_settings,
        **cluster_settings,
        # These three are derived from the cluster, in the form that their options take.
        "data": str(data_dir),
        "nodes": len(spec.node_ids),
        "wal": text_of_policy(spec.wal),
    }


def _format_value(value: object) -> str:
    """Format a value as a user would write it in the settings file. Empty text is "none"."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value) or "none"


def _source(ctx: click.Context, name: str, variable: str) -> str:
    """Say where the value of a setting comes from: a flag, the environment `variable`, or the settings file."""
    source = ctx.get_parameter_source(name)
    if source is ParameterSource.COMMANDLINE:
        return "flag"
    if source is ParameterSource.ENVIRONMENT:
        return f"environment ({variable})"
    state = ctx.find_object(State)
    settings_file = state.config if state and state.config else config_path()
    return f"file ({settings_file})"


config.add_command(path)
config.add_command(show)
