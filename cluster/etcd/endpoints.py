"""`RUN_DIR/etcd.json`: the gateway tells its ports in this file."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

HOST: Final = "127.0.0.1"
_FILE: Final = "etcd.json"


class Published(msgspec.Struct):
    """The port of each node, also of a dead one. `problem` says why a port could not be opened."""

    ports: dict[int, int] = {}
    problem: str = ""

    @classmethod
    def read(cls, run_dir: Path) -> Published:
        """Return the content of the file. It has no ports until the gateway has started."""
        try:
            return msgspec.json.decode((run_dir / _FILE).read_bytes(), type=cls)
        except FileNotFoundError:
            return cls()

    def write(self, run_dir: Path) -> None:
        """Replace the file."""
        new = run_dir / f"{_FILE}.new"
        new.write_bytes(msgspec.json.encode(self))
        new.replace(run_dir / _FILE)
