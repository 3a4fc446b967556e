"""Keeps the value of one of raftdeck's own keys before a command changes it.

The history of the map has the value too, but a busy cluster compacts that within a second.
"""

import secrets
from pathlib import Path
from typing import Final
from urllib.parse import quote

from cluster.common.exits import UnfitEnvironmentError
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import VALUE
from node.kv.model import KeyValue
from wal import OsFilesystem

DIRECTORY: Final = "replaced-keys"
_NAME_MAX: Final = 100


def keep_value(data_dir: Path, item: KeyValue) -> Path:
    """Write the value of an item to a new, durable file, and return that. Raises `CommandError`."""
    key = quote(item.key.lstrip(b"/").replace(b"/", b"."))[:_NAME_MAX]
    path = data_dir / DIRECTORY / f"{key}-{item.mod_revision}-{secrets.token_hex(2)}"
    try:
        OsFilesystem().mkdirs(str(path.parent))
        write_output(path, VALUE, item.value)
    except (OSError, UnfitEnvironmentError) as error:
        text = f"cannot keep the old value ({error}); nothing was changed"
        raise UnfitEnvironmentError(text) from None
    return path
