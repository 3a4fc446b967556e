"""What a sync stores. It performs no I/O.

In the strict model it is what fsync(2) promises: the data of a file, or the entries of a directory. ext4 also commits its
journal: all of it for a directory, and for a file up to the last change of its inode. For `fdatasync`, only the file's
creation and its lengths count as such changes.
"""

from cluster.external.tracer import first_model
from cluster.external.tracer.journal import Notes
from cluster.external.tracer.records import NO_INODE, Inode, Operation, Stored


def stored_by(notes: Notes, sync: Operation, files: tuple[Inode, ...]) -> Stored | None:
    """Return the record for a sync of these files that has ended, or None if it stores nothing."""
    if sync.kind == "sync-all":
        stored = Stored(tuple(notes.files), sync.number, names=sync.number)
    elif notes.has_first_model:
        stored = first_model.stored_by(notes, sync, files)
    elif sync.kind == "dir-sync":
        stored = Stored(data=sync.number, on_ext4=sync.number, directory=sync.inode)
    else:
        stored = Stored(files, sync.number, on_ext4=_last_name(notes, sync, files))
    has_data = any(inode in notes.files for inode in stored.files)
    return stored if has_data or stored.names or stored.on_ext4 else None


def _last_name(notes: Notes, sync: Operation, files: tuple[Inode, ...]) -> int:
    """Return the number of the newest change of a name that the sync commits on ext4, or 0."""
    for note in reversed(notes.names):
        name = note.operation
        if note.is_on_ext4:
            break
        other = note.removed if name.kind == "exchange" else NO_INODE
        counts = name.kind == "create" or not sync.is_data_only
        if counts and name.number <= sync.number and (name.inode in files or other in files):
            return name.number
    return 0
