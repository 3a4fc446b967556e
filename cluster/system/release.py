"""Which release this is, and what to say about a running cluster of another one."""

from __future__ import annotations

from functools import cache
from typing import Final

VERSION: Final = "0.19.0"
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
