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
    if PREFIX:
        return [ROOT]
    return [
        Path(__file__).resolve().parents[3],
        Path(limits.__file__).resolve().parent,
        ROOT / "wal",
    ]


@cache
def code_digest() -> str:
    """Return a hash of the source of `packages`, as it was at the first call."""
    digest = hashlib.sha256()
    for package in packages():
        for path in sorted(package.rglob("[!.]*.py")):
            digest.update(bytes(path.relative_to(package)) + b"\0" + path.read_bytes())
    return digest.hexdigest()


def require_code(digest: str) -> None:
    """Raise OSError unless this process runs the code with the caller's `code_digest`."""
    if code_digest() != digest:
        raise OSError(
            f"{socket.gethostname()} loads raftdeck from {packages()[0].parent}, which differs from yours;"
            " install your version there, and run the command again"
        )
