"""What all groups of a node have in common, and how a group addresses its replies."""

from collections.abc import Callable
from typing import Final

import msgspec

from node.ports import ReplySink
from node.raft.core import Core
from node.runtime.write_meter import WriteMeter
from node.wire.client import ReplyOrigin, Status, encode_refusal
from node.wire.compression import BatchCompression
from wal.compression import Codec

_EXPLANATIONS: Final = {
    Status.BUSY: "too many requests are pending",
    Status.DISK_FULL: "the disk is full (any space left is reserved); delete keys or logs, or free some space",
    Status.LEAD_LOST: "there may be a new leader",
}
"""Texts for people. A client handles the other statuses itself."""


class Pending(msgspec.Struct):
    """What waited in all groups of a node after the last turn. A node with one group leaves it at zero."""

    write_bytes: int = 0
    reads: int = 0


class Shared(msgspec.Struct, frozen=True, kw_only=True):
    """The objects of which a node has one for all its groups."""

    compression: BatchCompression = msgspec.field(
        default_factory=lambda: BatchCompression(Codec.NONE, lambda: 0)
    )
    meter: WriteMeter = msgspec.field(default_factory=WriteMeter)
    pending: Pending = msgspec.field(default_factory=Pending)
    say: Callable[[str], None] = lambda _: None
    """Writes a line for people into the node's log file."""
    has_ledger: bool = False
    """Whether the engine keeps deleted keys, so that deleting frees no space."""


def refuse(
    replies: ReplySink, core: Core, request: tuple[bytes, int], status: Status, text: str = ""
) -> None:
    """Refuse a request, given as client and request id. The reply names the leader that `core` knows."""
    client, request_id = request
    origin = ReplyOrigin(request_id, core.config.group, core.leader, core.term)
    refusal = encode_refusal(origin, status, text or _EXPLANATIONS.get(status, ""))
    replies.send_replies([(client, refusal)])
