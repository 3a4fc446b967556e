"""Writes and reads simulated disks."""

from cluster.sim.world.disk import SimDisk


def written(disk: SimDisk, path: str, content: bytes, *, synced: bool) -> None:
    """Create a file with a durable name and this content."""
    file = disk.open(path, create=True)
    disk.sync_dir(path.rpartition("/")[0])
    file.pwritev([content], 0)
    if synced:
        file.datasync()


def content_of(disk: SimDisk, path: str) -> bytes:
    file = disk.open_read(path)
    return file.pread(file.size(), 0)
