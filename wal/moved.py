"""Where modules and names have moved: the one table of old paths, for all packages.

    "old.module": "new.module"            a module, or a package with all its submodules
    "old.module:Name": "new.module"       one name has moved
    "old.module:Name": "new.module:New"   one name was renamed
    "old.module": "old.module.part"       a module became a package, and `part` has its names

The longest path wins, so one module can leave a package that moves elsewhere. Rows chain: when a module
moves again, add a row and leave the earlier one. `wal.redirect` applies the table. It is in `wal` because
every package may import `wal`.
"""

from typing import Final

MOVED: Final[dict[str, str]] = {
    "cluster.client": "cluster.client.api",
    "cluster.client_types": "cluster.client.types",
    "wal.cwal_reader": "wal.cwal.reader",
    "wal.cwal_writer": "wal.cwal.writer",
}
