"""Completes the trims that the archiver has decided on. `cluster.services.sql.catalog` describes its keys."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.map import decoded
from cluster.client.dlog.reserved import archive_root
from node.dlog.catalog import LogSpec

TRIMS: Final = b"trims/"


def archive_prefix(admin: Admin) -> bytes:
    """Return the prefix of the archive's keys."""
    return archive_root(admin.endpoints.cluster_id)


def finish_trims(admin: Admin, log: LogSpec, numbers: Container[int] | None = None) -> None:
    """Do the trims that were decided before. Then an archiver that sends one late deletes nothing."""
    prefix = archive_prefix(admin) + TRIMS + b"%d/" % log.partitions[0].id
    found = admin.session.run(admin.session.map_of(admin.map).below, prefix).items()
    trims = {int(n): decoded(x, int) for n, x in found if numbers is None or int(n) in numbers}
    if trims:
        log = admin.log(log)  # it may have more partitions by now
        for number, span in admin.offsets(log, trims).items():
            if span.start < trims[number] <= span.stop:
                admin.trim(log, number, trims[number])
