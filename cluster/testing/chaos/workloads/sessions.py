"""Clients of lin-kv that retry, so that a node must let each request take effect only once (Raft thesis §6.3).

A `write` or `cas` names its `session`, and has a number `seq` that rises within the session. A session has one
open request, and there are three kinds of copies:

    retry       the outcome is unknown, so the client asks again. The history has one operation for all attempts.
    repeat      the latest request of a session comes again later, as if its answer had been lost. The history
                keeps the first answer, so a second effect is not linearizable, and another answer is wrong.
    late copy   the request before that comes again. Nobody waits for its answer, but it must have no effect.

Sessions outnumber the clients and rest for a while, so repeats reach later leaders and restarted nodes.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from cluster.external.maelstrom.services import Body, ErrorCode
from cluster.testing.chaos.workloads.base import Client, Exchange, Pause, Routine
from cluster.testing.chaos.workloads.messages import MALFORMED, Request, outcome_of
from cluster.testing.check.finding import Finding, Topic, Verdict

ONCE: Final = "retries"
"""The name of the check."""
HINT: Final = (
    "Keep each session's highest `seq` and its answer with the values: on every node, in snapshots, and after"
    " a restart. Look there when an entry is applied."
)
_ATTEMPTS_MAX: Final = 5
_BACKOFF_S: Final = 0.05
"""It doubles, so five attempts span at least 0.75 s, which is longer than most elections."""
_RESTING: Final = 8
"""Sessions beyond one for each client."""
_LATE_SHARE: Final = 0.25
_REFUSALS: Final = (ErrorCode.KEY_DOES_NOT_EXIST, ErrorCode.PRECONDITION_FAILED)


def result_of(kind: str, reply: Body | None) -> str:
    """Return "accepted" or "refused" if the store has executed a request; empty for any other reply."""
    if reply is not None and reply.get("type") == f"{kind}_ok":
        return "accepted"
    is_error = reply is not None and reply.get("type") == "error"
    return "refused" if reply and is_error and reply.get("code") in _REFUSALS else ""


def described(body: Body) -> str:
    """Return a request for people: `write {key: 1, value: 2, session: 3, seq: 1}`."""
    fields = (f"{name}: {json.dumps(value)}" for name, value in body.items() if name != "type")
    return f"{body['type']} {{{', '.join(fields)}}}"


@dataclass(slots=True)
class _Session:
    number: int
    seq: int = 0
    latest: Request | None = None
    earlier: Request | None = None
    result: str = ""
    """Of `latest`; empty if it is unknown."""
    asked: str = ""
    """The node that was asked when that result came."""


class Sessions:
    """The sessions of all clients. `call` sends a request once, to the client's node."""

    def __init__(
        self,
        clients: int,
        nodes: tuple[str, ...],
        call: Callable[[Client, Request], Routine[Body | None]],
    ) -> None:
        self.wrong = ""
        """The first repeat that got another answer, with a hint."""
        self._nodes, self._call = nodes, call
        self._resting = [_Session(number + 1) for number in range(clients + _RESTING)]
        self._repeats = 0
        """Those that got their first answer again."""
        self._confirmed: set[int] = set()
        """The sessions whose final repeat was answered."""

    def change(self, client: Client, request: Request) -> Routine[Body | None]:
        """Send a write or cas in a session, until it is executed or the client gives up. Return the reply."""
        session = self._resting.pop(client.rng.randrange(len(self._resting)))
        session.seq += 1
        body = request.body | {"session": session.number, "seq": session.seq}
        request, kind = replace(request, body=body), request.body["type"]
        session.earlier, session.latest = session.latest if session.result else None, request
        session.asked = client.node
        first = reply = yield from self._call(client, request)
        outcome = outcome_of(request, first)
        for attempt in range(0 if outcome.is_definite else _ATTEMPTS_MAX - 1):
            if result_of(kind, reply) or _is_malformed(request, reply):
                break
            yield Pause(_BACKOFF_S * 2**attempt)
            session.asked, reply = yield from self._call_any(client, request)
        session.result = result_of(kind, reply)
        self._resting.append(session)
        # A later "not the leader" says nothing about the first attempt.
        return reply if session.result or _is_malformed(request, reply) else first

    def repeat(self, client: Client) -> Exchange:
        """Send a repeat or a late copy, if any session has an answered request."""
        if not (answered := [one for one in self._resting if one.result]):
            return
        session = client.rng.choice(answered)
        self._resting.remove(session)
        if session.earlier is not None and client.rng.random() < _LATE_SHARE:
            yield from self._call_again(client, session.earlier)
        else:
            yield from self._repeat(client, session)
        self._resting.append(session)

    def repeat_all(self, client: Client) -> Exchange:
        """After the last fault, repeat the request of every session, until one gets no answer."""
        for session in self._resting:
            if session.result and session.number not in self._confirmed:
                if not (yield from self._repeat(client, session)):
                    return
                self._confirmed.add(session.number)

    def judge(self) -> Iterator[Finding]:
        """Yield the verdict on the answers. The judge of linearizability finds second effects."""
        if self.wrong:
            yield Finding(ONCE, Verdict.FAIL, self.wrong, topic=Topic.RULE, advice=HINT)
        elif self._repeats:
            reason = f"{self._repeats:,} repeated requests got their first answer again"
            yield Finding(ONCE, Verdict.PASS, reason)
        else:
            reason = "no repeated request was answered; answer it as you did the first time"
            yield Finding(ONCE, Verdict.UNKNOWN, reason)

    def _repeat(self, client: Client, session: _Session) -> Routine[bool]:
        assert session.latest is not None
        body, node = session.latest.body, client.node
        result = result_of(body["type"], (yield from self._call_again(client, session.latest)))
        self._repeats += result == session.result
        if result not in ("", session.result) and not self.wrong:
            self.wrong = f"{session.asked} had {session.result} {described(body)}, but {node} {result} its retry"
        return bool(result)

    def _call_again(self, client: Client, request: Request) -> Routine[Body | None]:
        """Send a copy. It is no new change, so it shows no progress of the cluster."""
        writes = client.writes
        reply = yield from self._call(client, request)
        client.writes = writes
        return reply

    def _call_any(self, client: Client, request: Request) -> Routine[tuple[str, Body | None]]:
        """Ask the client's own node or a random one, with equal chances. Return that node and its reply."""
        own = client.node
        node = client.node = client.rng.choice((own, client.rng.choice(self._nodes)))
        reply = yield from self._call(client, request)
        if client.node == node != own:  # unless the simulator has aimed the client anew
            client.node = own
        return node, reply


def _is_malformed(request: Request, reply: Body | None) -> bool:
    return (outcome_of(request, reply).error or "").startswith(MALFORMED)
