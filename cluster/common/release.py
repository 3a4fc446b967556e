"""Which release this is, and what to say about a running cluster of another one."""

import re
from functools import cache
from typing import Final

VERSION: Final = "0.21.0"
"""As in pyproject.toml. Reading it from the installation's metadata would slow every command down."""


@cache
def note_release(cluster: str, supervisor_pid: int, version: str) -> None:  # noqa: ARG001 - once for each supervisor
    """Warn if a cluster runs another release. Nothing is refused, so that `down` can stop it."""
    if version != VERSION:
        import logging

        logging.getLogger(__name__).warning(
            "note: cluster %r runs raftdeck %s, and this is raftdeck %s; if something is refused or"
            " missing, restart the cluster with raftdeck down and raftdeck up",
            *(cluster, version, VERSION),
        )


def versions() -> dict[str, str | None]:
    """Return the versions of what raftdeck can use. Other distributions of the environment may be private."""
    import platform
    from importlib import metadata

    found: dict[str, str | None] = {
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "system": platform.platform(),
    }
    for requirement in ["raftdeck", *(metadata.requires("raftdeck") or ())]:
        name = re.split(r"[^\w.-]", requirement)[0]
        found[name] = next((each.version for each in metadata.distributions(name=name)), None)
    return found
