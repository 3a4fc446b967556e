"""Tells forwarded requests from a protocol's own messages, so that only the latter are duplicated.

A client's request arrives at most once, and a correct program may rely on that when it forwards one. The
simulator cannot read every encoding, so it also looks at the circumstances in which a node sends a message.

| Message between nodes | By default | With `--nemesis duplicate` |
|---|---|---|
| It has the type of a request, except in `broadcast` and `g-set`. | once | once |
| In `lin-kv`, its sender is not a leader, and it contains "read", "write" or "cas". | once | once |
| In `lin-kv`, its sender is not a leader, and it may be an encoded request. | once | may be duplicated |
| Any other message | may be duplicated in `lin-kv`, `broadcast` and `g-set` | may be duplicated |

A message may be an encoded request if a request directly caused it, or if its type and field names appear only while
the sender may hold an unanswered request.
"""

import re
from collections import defaultdict
from typing import Final

from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.wire import is_client
from cluster.testing.sim.guests.context import Run
from cluster.testing.sim.guests.plan import SETS

_FIELD: Final = re.compile(rb'"([^"\\]*)"\s*:')
_Shape = tuple[str, frozenset[bytes]]
"""The type of a message and the names of its fields, at any depth. One type may be an envelope for many."""
_Request = tuple[str, int]
"""A client, and the number of its request."""


class Forwarding:
    """Follows the requests of one run. See `GuestPlan.duplicates` for the three rules."""

    def __init__(self, run: Run, requests: set[str]) -> None:
        """The caller adds the types of the clients' requests to `requests`."""
        self._run, self._requests = run, requests
        self._unanswered: defaultdict[str, set[_Request]] = defaultdict(set)
        """By node, the requests that it may still forward."""
        self._relayed: defaultdict[tuple[str, str], set[_Request]] = defaultdict(set)
        """By node and type, the unanswered requests that such messages may have brought it."""
        self._own_shapes: set[_Shape] = set()
        """Shapes that a node has sent while it had nothing to forward."""
        self._own: set[int] = set()
        """The ids of the messages that carry no request."""
        self._suspects: set[int] = set()
        """The ids of the messages that a request has directly caused."""

    def asked(self, node: str, client: str, number: int) -> None:
        """Note a client's request."""
        self._unanswered[node].add((client, number))

    def answered(self, client: str, number: int) -> None:
        """Note the reply to a request, from any node."""
        for requests in (*self._unanswered.values(), *self._relayed.values()):
            requests.discard((client, number))

    def see(self, sent: Sent, cause: Sent | None) -> None:
        """Note a message between nodes, and the message that its sender was handling."""
        if self._run.plan.traffic.kind != "lin-kv" or self._is_of_leader(sent.sender, sent):
            return
        name, shape = (
            self._run.name_of(sent.sender),
            (sent.kind, frozenset(_FIELD.findall(sent.body))),
        )
        held = self._unanswered[name] | self._relayed[name, sent.kind]
        if cause and (
            is_client(cause.src) or (cause.id in self._suspects and cause.kind == sent.kind)
        ):
            self._suspects.add(sent.id)
        # If all messages look alike, a shape says nothing.
        elif not held or (shape in self._own_shapes and len(self._own_shapes) > 1):
            self._own_shapes.add(shape)
            self._own.add(sent.id)
            return
        self._relayed[sent.dest, sent.kind] |= held

    def may_duplicate(self, source: int, sent: Sent) -> bool:
        """Tell whether a correct program must tolerate a copy of this message."""
        rule, workload = self._run.plan.duplicates, self._run.plan.traffic.kind
        if sent.kind in self._requests:
            return workload in SETS and rule != "without-key"
        if workload != "lin-kv" or self._is_of_leader(source, sent):
            return True
        body = sent.body.lower()
        if rule == "without-key":
            return b'"key"' not in body
        if any(f'"{kind}"'.encode() in body for kind in self._requests):
            return False
        return rule == "opaque" or sent.id in self._own

    def _is_of_leader(self, node: int, sent: Sent) -> bool:
        """An inferred role may be wrong. But entries with their place in the log are no forwarded request."""
        if self._run.guesses.aims:
            return sent.is_of_leader and sent.tip is not None
        claim = self._run.rules.latest.get(node)
        return claim is not None and claim.role == "leader"
