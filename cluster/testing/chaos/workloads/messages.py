"""What the workloads for a user's program share: the check of each reply, and its record in the history.

As in Maelstrom, a client belongs to one node and never repeats a request. It yields the body of the request, and
gets the body of the reply, None after a timeout, or ConnectionError if nothing was sent.
"""

import json
import re
from collections.abc import Callable, Hashable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import Any, ClassVar, Final, override

from cluster.common.text.plain import printable
from cluster.external.maelstrom.services import DEFINITE, Body, ErrorCode, error_body
from cluster.testing.chaos.workloads.base import (
    POLL_S,
    Client,
    Exchange,
    Pace,
    Pause,
    Routine,
    Workload,
)
from cluster.testing.chaos.workloads.catalog import CLIENT_API
from cluster.testing.chaos.workloads.last_reads import LAST_READS, READS
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.formats.values import DEPTH_MAX, freeze
from cluster.testing.check.recorder import HistoryRecorder

MALFORMED: Final = "malformed reply"
"""The error of an operation begins with this if its reply broke the protocol."""
TIMEOUT: Final = "timeout"
FINAL_TRIES: Final = 3
_ENVELOPE: Final = frozenset(("type", "in_reply_to", "msg_id"))


class MalformedError(Exception):
    """A reply does not have the form that its request calls for."""


@dataclass(frozen=True, slots=True)
class Request:
    """One request, and how it appears in the history."""

    body: Body
    argument: Any = None
    key: Hashable = None
    result: str | None = None
    """The one field of the reply; None if it has none."""
    check: Callable[[Any], Any] = lambda value: value
    """Returns the value of that field for the history. Raises MalformedError."""
    is_read: bool = False
    """A read has no effect, so it fails on any error."""
    ends_client: bool = False
    """The process of a user's client is replaced after the reply, as if it had crashed."""


class Sent(Body):
    """The body that a routine yields. A transport that builds the reply itself learns its form from `request`."""

    def __init__(self, request: Request) -> None:
        super().__init__(request.body)
        self.request = request


class Raised(Body):
    """An error that stands for an exception of a user's client. The history shows its text, and not its code."""


def whole_number(value: Any) -> int:
    """Return a value of a reply if it is an integer."""
    if type(value) is not int:
        raise MalformedError(f"{json.dumps(value):.60} is not an integer")
    return value


def array(value: Any) -> list[Any]:
    """Return a value of a reply if it is an array. Go writes an empty one as null."""
    if value is not None and not isinstance(value, list):
        raise MalformedError(f"{json.dumps(value):.60} is not an array")
    return value or []


def mapping(value: Any) -> dict[str, Any]:
    """Return a value of a reply if it is an object. Go writes an empty one as null."""
    if value is not None and not isinstance(value, dict):
        raise MalformedError(f"{json.dumps(value):.60} is not an object")
    return value or {}


def error_name(code: int) -> str:
    """Return how the error of an operation begins, for example `error 11 (temporarily-unavailable)`."""
    with suppress(ValueError):  # a code of the user's own has no name
        return f"error {code} ({ErrorCode(code).name.lower().replace('_', '-')})"
    return f"error {code} (user-defined)"


def without_code(error: str) -> str:
    """Return the error of an operation for users of a client, who need not know Maelstrom's codes."""
    coded = re.fullmatch(r"error -?\d+ \(([a-z-]+)\)[^:]*(?:: (.*))?", error, re.DOTALL)
    return error if coded is None else coded[2] or coded[1].replace("-", " ")


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a request ended: with a value, or with an error."""

    value: Any = None
    error: str | None = None
    is_definite: bool = False


def outcome_of(request: Request, reply: Body | None) -> Outcome:
    """Check a reply against its request."""
    if reply is None:
        return Outcome(error=TIMEOUT)
    try:
        if reply.get("type") != "error":
            value = _result(request, reply)
            freeze(value)
            return Outcome(value)
        code = reply.get("code", int(ErrorCode.TIMEOUT))  # the library for Go leaves out a 0
        if type(code) is not int:
            raise MalformedError("an error needs an integer `code`")
        text = printable(f": {reply['text']!s:.200}") if reply.get("text") else ""
        name = reply["text"] if isinstance(reply, Raised) else error_name(code) + text
        return Outcome(error=printable(name), is_definite=code in DEFINITE)
    except MalformedError as error:
        return Outcome(error=f"{MALFORMED}: {error}, in {json.dumps(reply):.200}")
    except RecursionError:
        return Outcome(error=f"{MALFORMED}: it has more than {DEPTH_MAX} levels")


def _result(request: Request, reply: Body) -> Any:
    kind = f"{request.body['type']}_ok"
    if reply.get("type") != kind:
        raise MalformedError(f"its `type` must be {kind} or error")
    if request.result is not None and request.result not in reply:
        raise MalformedError(f"{kind} needs the field `{request.result}`")
    if extra := reply.keys() - _ENVELOPE - {request.result}:
        raise MalformedError(f"{kind} has no field `{printable(min(extra)):.40}`; leave it out")
    return request.argument if request.result is None else request.check(reply[request.result])


class MessageWorkload(Workload):
    """A node without a client gets one that takes no turns, so that it is set up and read at the end too."""

    pace = Pace(jitter=1, backlog_s=0.1, retry_s_max=1, has_closed_loop=False)
    _has_state: ClassVar[bool] = True

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        self._numbers = count()

    @property
    @override
    def data_type(self) -> str:
        """See `Workload`. Several workloads share one model."""
        return self.options.workload

    @property
    def timeout_s(self) -> float:
        """How long a client waits for a reply."""
        return self.options.timeout_s or 5.0

    @property
    def forbids_stale_reads(self) -> bool:
        """Whether a single read can convict a node, so that it pays to read all the time."""
        return False

    @property
    def why_no_readers(self) -> str:
        """Why `look` sends nothing; empty if it does."""
        return ""

    def look(self, reader: Client) -> Exchange:
        """Perform one operation that no lack of a quorum should block, and record it."""
        yield from ()

    @override
    def repeats_final(self, client: Client) -> bool:
        """See `Workload`. It is useless if the run cannot pass, or if the nodes had time to converge."""
        had_time = self.has_final_phase and not self.delivery.may_lag
        return bool(self.writes) and not (self.has_crashed or had_time)

    @override
    def judge_final(self) -> Iterator[Finding]:
        """See `Workload`. A program may be slow, so a missing answer is no failure."""
        if missing := self.unconfirmed():
            reason = f"at the end, with no fault left, {missing}"
            if self.has_restarts and self._has_state and self.delivery.restart_note:
                reason += f"\n{self.delivery.restart_note}"
            yield Finding(
                LAST_READS,
                Verdict.UNKNOWN,
                reason,
                advice="" if self.has_crashed else "If the nodes are only slow, raise --settle.",
            )
        elif not self.writes:
            yield Finding(LAST_READS, Verdict.UNKNOWN, "no change was acknowledged")
        elif not self.has_final_phase:
            yield Finding(LAST_READS, Verdict.PASS, "the healed nodes answered the last reads")

    @override
    def _nodes_of_clients(self, concurrency: int) -> list[str]:
        nodes = self.options.nodes
        return [nodes[n % len(nodes)] for n in range(max(concurrency, len(nodes)))]

    def _call(self, client: Client, request: Request) -> Routine[Body | None]:
        """Return the reply. A request that no node has seen gets a definite error."""
        body = request.body
        if not (problem := client.problem):
            try:
                reply: Body | None = yield Sent(request)
            except ConnectionError as error:
                client.prepared, problem = None, str(error)
            else:
                if reply and reply.get("type") == f"{body['type']}_ok" and self._is_write(body):
                    client.writes += 1
                elif reply and reply.get("code") == ErrorCode.NOT_SUPPORTED:
                    self.unsupported.add(body["type"])
                return reply
        yield Pause(POLL_S)
        return error_body(ErrorCode.NODE_NOT_FOUND, problem)

    def _ask(self, client: Client, request: Request) -> Routine[Outcome]:
        """Send a request, and record its invocation and its outcome."""
        process = self._recorder.invoke(
            request.body["type"],
            request.key,
            freeze(request.argument),
            name=f"{client.name}@{client.node}",
        )
        outcome = self._answer(client, request, (yield from self._call(client, request)))
        if outcome.error is None:
            self._recorder.ok(process, freeze(outcome.value))
        elif outcome.is_definite or request.is_read:
            self._recorder.fail(process, outcome.error)
        else:
            self._recorder.info(process, outcome.error)
        return outcome

    def _answer(self, client: Client, request: Request, reply: Body | None) -> Outcome:
        return self._outcome(request, reply)

    def _outcome(self, request: Request, reply: Body | None) -> Outcome:
        return outcome_of(request, reply)

    def _is_write(self, request: Body) -> bool:
        if request["type"] == "txn":
            return any(step[0] != "r" for step in request["txn"])
        return request["type"] not in (*READS, *self.reads, "topology")


class ClientWorkload(MessageWorkload):
    """A workload in `client/`. Its bugs are races, so its operations come in groups."""

    apis = (CLIENT_API,)
    pace = MessageWorkload.pace._replace(together=3)
    clients_min: ClassVar[int] = 2
    """The default concurrency is at least this."""

    @override
    def judge_final(self) -> Iterator[Finding]:
        """See `Workload`. The model's judge demands the final requests."""
        yield from ()
