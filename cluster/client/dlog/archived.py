"""Completes the trims that the archiver has decided on. `cluster.services.sql.catalog` describes its keys.

The archiver copies a log's records into an archive, and may then *trim* the log, which deletes its oldest records.
It stores each trim's offset in the replicated map before it sends the trim.
"""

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
    """Carry out the trims that the archiver has stored for a log, in the partitions `numbers` (None: all).

    Call this before reading from the log's start. Otherwise a delayed trim could delete records under the reader.
    """
    prefix = archive_prefix(admin) + TRIMS + b"%d/" % log.partitions[0].id
    found = admin.session.run(admin.session.map_of(admin.map).below, prefix).items()
    # The rest of each key is a partition's number, and the value is the offset up to which to trim.
    trims = {
        int(key): decoded(item, int)
        for key, item in found
        if numbers is None or int(key) in numbers
    }
    if trims:
        log = admin.log(log)  # it may have more partitions by now
        for number, span in admin.offsets(log, trims).items():
            # Skip a trim that is already done, or that lies beyond the partition's end.
            if span.start < trims[number] <= span.stop:
                admin.trim(log, number, trims[number])
