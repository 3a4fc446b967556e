"""Checks where a guest sends its messages, for the host and for the simulator. No I/O."""

from collections.abc import Collection
from typing import Final

import msgspec

from cluster.external.maelstrom.services import SERVICES
from cluster.external.maelstrom.wire import RAFTDECK, WAL, Envelope, Head, MistakeError, is_client

INIT_CLIENT: Final = "c0"
INIT_ID: Final = 1


class _InitReply(msgspec.Struct):
    changes_members: bool = False


def check_src(message: Envelope, head: Head, nodes: Collection[str]) -> None:
    """Raise `MistakeError` if no reply could reach the `src` of a message."""
    src = message.src
    if not (src in nodes or is_client(src) or src in SERVICES or src == WAL):
        text = f"sent {head.kind} with the unknown src {src!r:.40}; use the node_id from init"
        raise MistakeError("envelope", text)


def check_dest(message: Envelope, head: Head, nodes: Collection[str]) -> None:
    """Raise `MistakeError` unless a message is for a node, for one of `SERVICES`, or answers a client."""
    dest = message.dest
    if not (dest in nodes or is_client(dest) or dest in SERVICES):
        raise MistakeError(
            "dest",
            f"sent {head.kind} to the unknown dest {dest!r:.40}; there are the nodes n0 to"
            f" n{len(nodes) - 1}, clients (c1, …), {', '.join(SERVICES)}, {WAL} and {RAFTDECK}",
        )
    if is_client(dest) and type(head.in_reply_to) is not int:
        raise MistakeError(
            "reply",
            f"sent {head.kind} to the client {dest:.40} without a number in in_reply_to, so it"
            " was dropped; if it is a reply, copy the msg_id of the request into it",
        )


def check_init_reply(message: Envelope, head: Head, *, was_asked: bool = True) -> None:
    """Raise `MistakeError` unless a message is the right answer to `init`."""
    if message.dest != INIT_CLIENT:
        raise MistakeError(
            "init",
            f"sent init_ok to {message.dest:.40} instead of {INIT_CLIENT};"
            " the dest of a reply is the src of the request, and its src is the node's own name",
        )
    if head.type != "init_ok" or head.in_reply_to != INIT_ID or not was_asked:
        raise MistakeError(
            "init",
            f"answered init with {bytes(message.body)[:200].decode(errors='replace')};"
            " reply with the type init_ok, and copy the msg_id of init into in_reply_to",
        )


def offers_changes(message: Envelope) -> bool:
    """Tell whether an `init_ok` offers changes of the members."""
    try:
        return msgspec.json.decode(message.body, type=_InitReply).changes_members
    except msgspec.DecodeError:  # an older program may mean something else by the field
        return False
