"""Names of earlier releases. `wal.common.moved` leads to them."""

from __future__ import annotations

from node.guest.journal import Sent


def fields_of(sent: Sent) -> dict[str, object]:
    """Return `sent.fields`."""
    return dict(sent.fields)


def quote(sent: Sent) -> str:
    """Return `str(sent)`."""
    return str(sent)
