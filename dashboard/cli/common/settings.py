"""Settings from an option, the environment, a TOML file, or a default, in this order.

There is one table of settings. An option with the name of a setting gets its value from all four places, and
`raftdeck config show` says which one it was.
"""

from collections.abc import Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any, Final, get_args

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.files.endpoints import SERVICE_PORTS
from cluster.common.text.plain import parse_toml, read_text
from cluster.common.text.suggestions import did_you_mean
from cluster.emulator.kind.protocol import OF_HARDWARE
from dashboard.cli.common.options import CLUSTER_SETTING, Decorator, Setting, all_of, option_of
from node.config import NodeSettings
from node.setting_rules import choices_of
from wal.common.quantities import read_whole, unit_in_name
from wal.policy import Prepare, SyncPolicy

SETTINGS_BYTES_MAX: Final = 64 << 10


_POLICY: Final = SyncPolicy()
_EXPECTED: Final = {int: "an integer", str: "a text", bool: "true or false"}

SETTINGS: Final[tuple[Setting, ...]] = (
    CLUSTER_SETTING,
    Setting("name", str, "Name of the cluster.", "deck", "NAME"),
    Setting(
        "data", str, "Data directory of the cluster.",
        "~/.local/state/raftdeck/clusters/NAME", "DIR",
    ),
    Setting("nodes", int, "How many nodes, 1 to 15; with --bin, to 25.", "3", "N"),
    *(
        Setting(
            field.name, type(field.default), default=str(field.default).lower() or "none",
            choices=choices_of(field), **field.metadata
        )
        for field in fields(NodeSettings)
        if field.metadata
    ),
    *(
        Setting(f"{name}_port", int, f"With --{name}: its port. 0: any free port.", str(port), "PORT")
        for name, port in SERVICE_PORTS.items()
    ),
    Setting(
        "hardware", str, "Emulated machines: classroom, slow, cloud, global, or a TOML file (docs/how-to/hardware.md).",
        "none", "PRESET|FILE",
    ),
    Setting(
        "segment_bytes", int, "Size of a log segment.", str(_POLICY.segment_bytes), "BYTES"
    ),
    Setting(
        "fill_step_bytes", int, "Fill new segments with zeros in steps of this size.",
        str(_POLICY.fill_step_bytes), "BYTES",
    ),
    Setting(
        "prepare", str, "How log segments are prepared.", _POLICY.prepare, choices=get_args(Prepare)
    ),
    Setting(
        "wal", str, "How the log uses its disk: names and fields (docs/explanation/wal.md).", "natural",
        "POLICY",
    ),
)  # fmt: skip
"""What a node must know comes from `node.config.NodeSettings`; the rest is declared here."""

NODE_SETTINGS: Final = tuple(setting.name for setting in SETTINGS[4:])
"""Those that `up` takes besides the cluster's name, place and size."""

SETTINGS_BY_NAME: Final[Mapping[str, Setting]] = {setting.name: setting for setting in SETTINGS}

node_options: Final = all_of(*(option_of(SETTINGS_BY_NAME[name]) for name in NODE_SETTINGS))
"""An option for every setting that nodes must know."""
hardware_options: Final = all_of(
    *(
        click.option(
            setting.flag, f"given_{setting.name}", metavar=setting.metavar, help=setting.help
        )
        for setting in SETTINGS
        if setting.name in OF_HARDWARE
    )
)
"""For `test` and `run`. The prefix keeps the settings file, which has defaults for `up`, from changing a scenario."""


def setting_option(name: str, *short: str, **extra: Any) -> Decorator:
    """Declare the option of the setting with this name."""
    return option_of(SETTINGS_BY_NAME[name], *short, **extra)


def read_settings(path: Path, *, required: bool) -> dict[str, Any]:
    """Read a TOML file of settings; {} if it does not exist and is not `required`.

    An unknown key or a value of the wrong type is a usage error, so that a typing error is not silently ignored.
    """
    try:
        document = parse_toml(read_text(path, limit=SETTINGS_BYTES_MAX), path)
    except FileNotFoundError:
        if not required:
            return {}
        raise CommandError(Exit.USAGE, f"settings file {path}: no such file") from None
    except OSError as error:
        raise CommandError(Exit.USAGE, f"settings file {path}: {error.strerror}") from None
    values = {}
    for key, value in document.items():
        setting = SETTINGS_BY_NAME.get(key.replace("-", "_"))
        if setting is None:
            names = [name.replace("_", "-") for name in SETTINGS_BY_NAME]
            text = f"no setting {key!r}; choose from: {', '.join(names)}{did_you_mean(key, names)}"
            raise CommandError(Exit.USAGE, f"settings file {path}: {text}")
        if setting.name in values:
            raise CommandError(Exit.USAGE, f"settings file {path}: {key} is given twice")
        try:
            values[setting.name] = _checked_value(setting, value)
        except ValueError as error:
            raise CommandError(Exit.USAGE, f"settings file {path}: {key} {error}") from None
    return values


def _checked_value(setting: Setting, value: object) -> object:
    """Check the type of a value from the settings file, and return it. Raises ValueError.

    An integer may be written as a text with a unit, such as "64MiB".
    """
    if setting.kind is int and isinstance(value, str):
        try:
            return read_whole(value, unit_in_name(setting.name))
        except ValueError as error:
            raise ValueError(f"must be an integer: {error}") from None
    if type(value) is not setting.kind:  # `isinstance` would accept a bool as an int
        raise ValueError(f"must be {_EXPECTED[setting.kind]}")
    return value
