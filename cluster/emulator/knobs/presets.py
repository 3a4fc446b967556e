"""`--hardware`: the presets, and the TOML file that describes machines.

Both become *the five texts*: the settings disk, nic, regions, round_trips and client_region, written as
`node.hardware.notation` reads them.
"""

import os
import reprlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from cluster.common.exits import UsageError
from cluster.common.text.plain import read_toml
from cluster.common.text.suggestions import choices
from node.hardware.machines import ALL, REGION
from node.hardware.notation import NONE, SETTINGS, join_clauses, read_hardware, split_clauses
from wal.arguments import expand_home

PRESETS: Final[Mapping[str, Mapping[str, str]]] = {
    NONE: {},
    "classroom": {"disk": "2MB/s,500iops,5ms", "nic": "1MB/s"},
    "slow": {"disk": "10MB/s,100iops,10ms", "nic": "100Mbit/s"},
    "cloud": {"disk": "125MiB/s,3000iops,1ms", "nic": "1Gbit/s"},
    "global": {"disk": "125MiB/s,3000iops,1ms", "nic": "1Gbit/s", "regions": "us,eu,asia"},
}
"""docs/reference/hardware-settings.md has the sources. A cluster stores the figures, so changing a preset changes no cluster."""
CUSTOM: Final = "custom"
FILE_BYTES_MAX: Final = 64 << 10

_NOTHING: Final = dict.fromkeys(SETTINGS, "")
_OF_TABLES: Final = {
    "node": {"disk": "disk", "nic": "nic", "region": "regions"},
    "region": {"disk": "disk", "nic": "nic"},
}
"""The keys of `[node.n3]` and `[region.eu]`, each with its setting."""


def preset_of(texts: Mapping[str, str]) -> str:
    """Return the name of the preset that equals the five texts, or `CUSTOM` if none does.

    Clauses that place single nodes in a region, such as "n4=eu", are ignored.
    """
    without_pins = {**texts, "regions": split_clauses(texts["regions"]).get(ALL, "")}
    return next(
        (name for name, preset in PRESETS.items() if {**_NOTHING, **preset} == without_pins), CUSTOM
    )


def locate(given: object, folder: Path = Path()) -> str:
    """Resolve a value of `--hardware` to a preset's name or a file's absolute path. Raises `UsageError`.

    A relative path starts at `folder`.
    """
    if not isinstance(given, str | os.PathLike):
        raise UsageError(f"hardware: expected a preset or a file, got {reprlib.repr(given)}")
    text = os.fspath(given)
    if (name := text.strip().lower()) in PRESETS:
        return str(name)
    if not os.path.isfile(path := folder / expand_home(text)):
        raise UsageError(
            f"hardware: there is no preset or file {text!r:.200}{choices(text, PRESETS)}"
        )
    return str(path.absolute())


def texts_in(given: object, folder: Path = Path()) -> dict[str, str]:
    """Return all five texts of a preset or a file. Raises `UsageError`."""
    if (where := locate(given, folder)) in PRESETS:
        return {**_NOTHING, **PRESETS[where]}
    try:
        document = read_toml(Path(where), limit=FILE_BYTES_MAX)
    except OSError as error:
        raise UsageError(f"{where}: {error.strerror}") from None
    try:
        texts = _of_document(document)
        read_hardware(**texts)  # only to validate them
    except ValueError as error:
        raise UsageError(f"{where}: {error}") from None
    return texts


def _of_document(document: dict[str, Any]) -> dict[str, str]:
    """Return the five texts of a parsed TOML file. Raises `ValueError`.

    The file's `preset` is the base, and its top-level keys override that. Each key of a table such as [node.n3] or
    [region.eu] then adds a clause, such as "n3=1MB/s", to its setting.
    """
    tables = {name: document.pop(name, {}) for name in _OF_TABLES}
    top = _checked("", document, ("preset", *SETTINGS))
    if (preset := top.pop("preset", NONE).lower()) not in PRESETS:
        raise ValueError(f"there is no preset {preset!r:.40}{choices(preset, PRESETS)}")
    texts = {**_NOTHING, **PRESETS[preset], **top}
    for kind, rows in tables.items():
        if not (isinstance(rows, dict) and all(isinstance(row, dict) for row in rows.values())):
            raise ValueError(f"{kind}: expected tables such as [node.n3] and [region.eu]")
        for name, row in rows.items():
            selector = REGION + name if kind == "region" else name
            for key, value in _checked(f"{kind}.{name}.", row, (*_OF_TABLES[kind],)).items():
                setting = _OF_TABLES[kind][key]
                texts[setting] = join_clauses(split_clauses(f"{texts[setting]};{selector}={value}"))
    return texts


def _checked(prefix: str, table: Mapping[str, Any], keys: tuple[str, ...]) -> dict[str, str]:
    """Validate a TOML table, and return it with underscores for the dashes in its keys.

    Raises `ValueError` for a key that is not in `keys` or appears twice, and for a value that is not a string.
    `prefix` names the table in that error.
    """
    values = {}
    for key, value in table.items():
        if (name := key.replace("-", "_")) not in keys:
            raise ValueError(f"unknown key {prefix + key!r:.60}{choices(key, keys)}")
        if name in values:
            raise ValueError(f"{prefix}{key} is given twice")
        if not isinstance(value, str):
            raise ValueError(
                f'{prefix}{key}: expected a text as for `raftdeck up`, such as "2MB/s"'
            )
        values[name] = value
    return values
