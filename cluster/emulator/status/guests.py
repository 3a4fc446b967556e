"""What is known about a user's program beside the frames, and the words for its messages."""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final, override

import msgspec

from cluster.external.maelstrom.rules import Breach, Claim
from cluster.external.maelstrom.services import SERVICES
from cluster.external.maelstrom.wire import RAFTDECK, WAL, is_client

CLIENTS: Final = "clients"
"""The family of the messages from and to clients."""
_NAME: Final = re.compile(r'([{,])\s*"(\w+)"\s*:\s*')
"""The name of a field. Within a string, its quotes would be escaped."""


class StatusChange(msgspec.Struct, frozen=True):
    """A node has reported a new role, term or vote."""

    node: int
    unix_ms: int
    role: str
    term: int
    vote: int | None = None
    """The node that it has voted for in this term: 0 for nobody, and None if it has not said."""
    leader: int | None = None
    """The leader that it has named."""


class Mistake(msgspec.Struct, frozen=True):
    """A program has failed or broken the protocol. `kind` is one word for it, such as "crash" or "json"."""

    node: int
    unix_ms: int
    kind: str
    text: str
    """Names the node, and says what to do."""
    stderr: tuple[str, ...] = ()
    """The last lines that it had written there."""

    @override
    def __str__(self) -> str:
        if not self.stderr:
            return f"{self.text}\nIt wrote nothing to stderr."
        indented = (f"  {line}" for line in self.stderr)
        return "\n".join([self.text, "Its last lines on stderr:", *indented])


class GuestReport(msgspec.Struct, frozen=True):
    """Everything since the start of the cluster, across restarts of its nodes."""

    statuses: tuple[StatusChange, ...] = ()
    statuses_lost: int = 0
    """Changes that did not fit. If there are any, `statuses` cannot prove that a term had one leader."""
    mistakes: tuple[Mistake, ...] = ()
    """The first three of each kind from each process."""
    client_messages: int = 0
    """Messages whose `src` or `dest` is a client, without `init`."""
    server_messages: int = 0
    """All others, without those of `wal` and status messages."""
    dropped_messages: int = 0
    """Messages that found a full queue or a node that was down. Network faults count their drops separately."""
    used_links: tuple[tuple[int, int], ...] | None = None
    """Sender and receiver of the links between nodes on which a message was ever sent; None if unknown."""
    breaches: tuple[Breach, ...] = ()
    """This and the following fields come from checking the nodes' messages against Raft's rules."""
    latest: tuple[Claim, ...] = ()
    led_commit: int = 0


def describe(kind: str, fields: Mapping[str, Any]) -> tuple[str, str]:
    """Return the family and the summary for a message of a user's program.

    `kind` is the message's type, and `fields["json"]` its body. Messages of one *family* can be folded into one row
    of a diagram: a request between nodes and its "_ok" reply, all messages of clients, or all of one service. A status
    report has no family, so nothing is folded across a change of role.
    """
    family = kind.removesuffix("_ok") or kind
    body = _shortened(kind, fields["json"])
    other = fields.get("from", fields.get("to"))
    if other is None:  # a message between two nodes
        return family, body
    if other == RAFTDECK:  # a status report
        return "", f"reports {body}"
    if is_client(other):
        family = CLIENTS
    elif other in (WAL, *SERVICES):
        family = other
    verb = "gets from" if "from" in fields else "sends to"
    return family, f"{verb} {other}: {kind} {body}".rstrip()


def _unquoted(field: re.Match[str]) -> str:
    """Return the replacement for a match of `_NAME`: its brace or comma, and the field's name without quotes."""
    separator, name = field.groups()
    prefix = "{" if separator == "{" else ", "
    return f"{prefix}{name}: "


@lru_cache(maxsize=1024)  # gossip and heartbeats repeat their bodies
def _shortened(kind: str, body: str) -> str:
    """Shorten a message's JSON body for display: unquote the field names, and drop `type` if it comes first or last.

    The body may be truncated, so it is edited as text and not parsed.
    """
    if not body.isprintable():
        body = "".join(char if char.isprintable() else " " for char in body)
    inner = _NAME.sub(_unquoted, body)[1:]  # without the opening brace
    type_field = f'type: "{kind}"'
    if inner == f"{type_field}}}":
        return ""
    if inner.endswith(f", {type_field}}}"):
        return "{" + inner.removesuffix(f", {type_field}}}") + "}"
    return "{" + inner.removeprefix(f"{type_field}, ")
