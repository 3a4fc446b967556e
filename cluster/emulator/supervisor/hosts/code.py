"""raftdeck's own code on the hosts: what Ray ships, and the check that a host runs it."""

import hashlib
import socket
from functools import cache
from pathlib import Path

from node import limits
from wal.common.installation import PREFIX, ROOT


def packages() -> list[Path]:
    """Return the directories from which this process imports the packages that a host needs.

    On a host, they have no common root, because Ray unpacks each into a directory of its own.
    """
    if PREFIX:  # installed from a wheel, where one package contains all others
        return [ROOT]
    return [
        Path(__file__).resolve().parents[3],  # the package `cluster`
        Path(limits.__file__).resolve().parent,  # the package `node`
        ROOT / "wal",
    ]


@cache
def code_digest() -> str:
    """Return a hash of the source of `packages`, as it was at the first call."""
    digest = hashlib.sha256()
    for package in packages():
        for path in sorted(package.rglob("[!.]*.py")):  # without hidden files
            digest.update(bytes(path.relative_to(package)) + b"\0" + path.read_bytes())
    return digest.hexdigest()


def require_code(digest: str) -> None:
    """Raise OSError unless this host runs the same source as the caller, whose `code_digest` is `digest`."""
    if code_digest() != digest:
        raise OSError(
            f"{socket.gethostname()} loads raftdeck from {packages()[0].parent}, which differs from yours;"
            " install your version there, and run the command again"
        )
