"""Keeps the value of one of raftdeck's own keys before a command changes it.

The history of the map has the value too, but a busy cluster compacts that within a second.
"""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import Final
from urllib.parse import quote

from cluster.operate.backup.unfinished import new_file
from cluster.system.exits import UnfitEnvironmentError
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
        with new_file(path) as (file, _):
            file.write(item.value)
    except OSError as error:
        text = f"{path}: cannot keep the old value ({error.strerror}); nothing was changed"
        raise UnfitEnvironmentError(text) from None
    return path
