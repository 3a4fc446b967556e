"""What an installation of raftdeck tells another one about itself, with `raftdeck --describe-installation`."""

import hashlib
import sys
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path
from typing import Final

import msgspec

from cluster.common.files.endpoints import Api
from cluster.emulator.supervisor.children.installation import Installation
from wal.common import extras
from wal.common.installation import PREFIX, ROOT

GATEWAY_MODULES: Final[dict[Api, str]] = {"etcd": "aetcd", "kafka": "kafka"}
"""By API, which is also the name of its extra: the library that its gateway imports first."""
_GATEWAY_PACKAGES: Final = ("cluster", "node", "wal")
"""A gateway runs no code of the dashboard."""


class Description(msgspec.Struct, frozen=True):
    """An installation's answer. The reader may be any other version, so never change the meaning of a field."""

    version: str
    code: str
    """See `code_digest`."""
    installation: Installation
    problems: dict[str, str]
    """By API: which library its gateways lack here. An API that works has no entry."""


def describe() -> Description:
    """Describe this installation. This installs nothing."""
    problems: dict[str, str] = {}
    for api, module in GATEWAY_MODULES.items():
        try:
            extras.require(api, module, install=False)
        except extras.ExtraError as error:
            problems[api] = error.problem
    return Description(own_version(), code_digest(), Installation(sys.executable, PREFIX), problems)


def own_version() -> str:
    """Return the version of this installation; "unknown" in a checkout that is not installed."""
    try:
        return metadata.version("raftdeck")
    except metadata.PackageNotFoundError:
        return "unknown"


def code_digest(root: Path = ROOT) -> str:
    """Hash the source that a gateway can run, because many commits share one version.

    A checkout and the wheel that was built from it have the same digest, under every version of Python.
    """
    digest = hashlib.sha256()
    for path in sorted(_source_files(root)):
        # The build of a wheel changes only the import statements (ADR 25).
        source = Path(root, path).read_bytes().replace(b"from raftdeck.", b"from ")
        digest.update(f"{path} {len(source)}\n".encode())
        digest.update(source)
    return digest.hexdigest()


def _source_files(root: Path) -> Iterator[str]:
    """Yield the relative paths of the Python files. As in a wheel, hidden ones such as an editor's are left out."""
    for package in _GATEWAY_PACKAGES:
        for directory, directories, files in (root / package).walk():
            directories[:] = [
                name for name in directories if name[0] != "." and name != "__pycache__"
            ]
            relative = directory.relative_to(root)
            yield from (
                f"{relative}/{name}" for name in files if name.endswith(".py") and name[0] != "."
            )
