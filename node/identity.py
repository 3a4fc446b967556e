"""Checks at every start that a data directory belongs to this node (`IDENTITY.json`).

    {"format": 1, "cluster_id": "0f…", "node": 1}

A directory with a log but without this file is refused, because files were deleted or mixed up.
With the wrong log a node could vote twice in one term. An empty directory is refused too if the
node has run before: it contained votes and entries that other nodes rely on (docs/contributing/adr/0010).

The file is written atomically: temporary file, fsync, rename, fsync of the directory.
"""

import contextlib
import json
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from node.exits import NodeExit, StartError
from wal.common.system.sync import sync, sync_path
from wal.errors import LostLogError

IDENTITY_FILE: Final = "IDENTITY.json"
IDENTITY_FORMAT: Final = 1
IDENTITY_BYTES_MAX: Final = 4096


class IdentityError(StartError):
    """The data directory belongs to another node, is unreadable, or has a newer format."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The node and cluster that a data directory belongs to."""

    cluster_id: str
    node: int


def claim_directory(data_dir: Path, identity: Identity) -> None:
    """Create `data_dir` with this identity, or check that it already has it.

    Raises `IdentityError` with exit code 78 (belongs to another cluster or node), 76 (newer format)
    or 73 (cannot be used). Then nothing in the directory is changed.
    """
    try:
        make_directory(data_dir)
        found = read_identity(data_dir)
        if found is None:
            _refuse_orphans(data_dir)
            sync_path(data_dir.parent)  # the supervisor may have made the directory
            write_atomically(data_dir / IDENTITY_FILE, encode_identity(identity))
            return
    except OSError as error:
        raise IdentityError(
            NodeExit.DATA_DIR_UNUSABLE,
            f"data directory {data_dir}: {error.strerror}; check its owner, mode and free space",
        ) from None
    _compare(data_dir, found, identity)


def recognise_directory(data_dir: Path, identity: Identity) -> None:
    """Check the identity of a directory in which this node has run before. Changes nothing.

    Raises the errors of `claim_directory`, and LostLogError if there is no identity.
    """
    try:
        text = _read(data_dir / IDENTITY_FILE)
        if text is None:
            _refuse_orphans(data_dir)
    except OSError as error:
        raise IdentityError(
            NodeExit.DATA_DIR_UNUSABLE,
            f"data directory {data_dir}: {error.strerror}; check its owner and mode",
        ) from None
    recognise(data_dir, text, identity)


def recognise(data_dir: Path, text: bytes | None, identity: Identity) -> None:
    """Check that `text`, the content of a directory's identity file, names this node, which has run there before.

    `text` is None if the file is missing; that raises LostLogError. Wrong content raises `IdentityError`.
    """
    if text is None:
        raise LostLogError(
            str(data_dir),
            f"{IDENTITY_FILE} is missing: the directory was emptied, but it held votes and"
            " entries that other nodes rely on",
        )
    _compare(data_dir, _decode(data_dir / IDENTITY_FILE, text), identity)


def encode_identity(identity: Identity) -> str:
    """Return the content of an identity file."""
    document = {"format": IDENTITY_FORMAT, "cluster_id": identity.cluster_id}
    return json.dumps(document | {"node": identity.node}, indent=2) + "\n"


def read_identity(data_dir: Path) -> Identity | None:
    """Return the identity of a directory; None if it has none. Raises `IdentityError` if unreadable."""
    path = data_dir / IDENTITY_FILE
    text = _read(path)
    return None if text is None else _decode(path, text)


def _read(path: Path) -> bytes | None:
    """Return the content of an identity file, up to `IDENTITY_BYTES_MAX`; None if the file does not exist."""
    try:
        with path.open("rb") as file:
            return file.read(IDENTITY_BYTES_MAX)
    except FileNotFoundError:
        return None


def _decode(path: Path, text: bytes) -> Identity:
    """Parse the content of the identity file at `path`. Raises `IdentityError` if it is malformed or too new."""
    try:
        document = json.loads(text)
        version = document["format"]
        if type(version) is int and version > IDENTITY_FORMAT:
            raise IdentityError(
                NodeExit.OTHER_FORMAT,
                f"{path}: format {version} is newer than {IDENTITY_FORMAT}, the newest this version"
                " reads; update raftdeck",
            )
        cluster_id, node = document["cluster_id"], document["node"]
    except ValueError, KeyError, TypeError, RecursionError:
        # The check below then reports the malformed file.
        cluster_id = node = None
    if not isinstance(cluster_id, str) or type(node) is not int:
        raise IdentityError(
            NodeExit.DATA_DIR_UNUSABLE,
            f"{path}: this is not an identity file; restore it, since the node cannot start without it",
        )
    return Identity(cluster_id, node)


def make_directory(path: Path) -> None:
    """Create a private directory and its parents if they are missing, with durable names. Raises OSError."""
    missing = [each for each in (path, *path.parents) if not each.exists()]
    path.mkdir(parents=True, exist_ok=True, mode=0o700)
    for made in reversed(missing):
        with contextlib.suppress(PermissionError):  # a parent that cannot be read cannot be synced
            sync_path(made.parent)


def write_atomically(path: Path, text: str | bytes) -> None:
    """Replace the content of `path` durably. After a crash the file has the old or the new content."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}.tmp")
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(text.encode() if isinstance(text, str) else text)
            file.flush()
            sync(file.fileno())
        temporary.replace(path)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise
    sync_path(path.parent)


def _refuse_orphans(data_dir: Path) -> None:
    """Refuse a directory that has a log but no identity."""
    wal_dir = data_dir / "wal"
    if wal_dir.is_dir() and any(wal_dir.glob("*.wal")):
        raise IdentityError(
            NodeExit.FOREIGN_IDENTITY,
            f"{data_dir}: contains a log but no {IDENTITY_FILE}; restore that file, since the node cannot"
            " start without it",
        )


def _compare(data_dir: Path, found: Identity, wanted: Identity) -> None:
    """Raise `IdentityError` if the directory belongs to another cluster or another node than the `wanted` one."""
    if found.cluster_id != wanted.cluster_id:
        raise IdentityError(
            NodeExit.FOREIGN_IDENTITY,
            f"{data_dir}: belongs to cluster {found.cluster_id}, not to {wanted.cluster_id};"
            " give this cluster a data directory of its own",
        )
    if found.node != wanted.node:
        raise IdentityError(
            NodeExit.FOREIGN_IDENTITY,
            f"{data_dir}: belongs to node n{found.node}, not to n{wanted.node};"
            " put the node directories back under their own names",
        )
