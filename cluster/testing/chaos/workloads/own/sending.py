"""Sends what the generators of a workload's file yield, and records it.

In the history, the value of an invocation is the request without its type; null if nothing is left. A request
of `final` has "final" instead, or ["final", fields]. The reads of `rereading` have marks of their own.
"""

import re
from collections import deque
from collections.abc import Callable, Collection, Generator, Hashable, Iterator
from dataclasses import replace
from functools import lru_cache
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, ClassVar, Final, override

from cluster.external.maelstrom.services import Body
from cluster.testing.chaos.workloads.base import Client, EndlessError, Exchange, Routine
from cluster.testing.chaos.workloads.last_reads import LAST_READS, READS
from cluster.testing.chaos.workloads.messages import FINAL_TRIES, MessageWorkload, Outcome, Request
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.chaos.workloads.own.file import Parts, WorkloadFile, read_workload
from cluster.testing.chaos.workloads.own.interface import WorkloadClient, WorkloadReply
from cluster.testing.chaos.workloads.own.model import check_model, unchanging_types
from cluster.testing.chaos.workloads.own.rereading import Rereads
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.formats.values import freeze
from cluster.testing.check.history import FINAL
from cluster.testing.check.recorder import HistoryRecorder

VALUE: Final = "value"
"""The field of a reply that holds the answer."""
FINAL_REQUESTS_MAX: Final = 100_000
"""Of one client. A `final` that yields more is taken to be endless."""
_LAST_REQUESTS: Final = 10
"""Without `final`, each client sends so many further requests after the last fault."""
_TRIAL_REQUESTS: Final = 50
_READS_KEPT: Final = 100
_REPEATED_KEPT: Final = 10
_TYPE: Final = re.compile(r"(?!(init|error)$)[A-Za-z][A-Za-z0-9_-]*")
_IDS: Final = ("msg_id", "in_reply_to")


class Script:
    """One client's way through `requests` or `final`."""

    def __init__(
        self,
        file: WorkloadFile,
        parts: Parts,
        function: Callable[[Any], Any],
        client: WorkloadClient,
    ) -> None:
        self._file, self._parts, self._function, self._client = file, parts, function, client
        self._generator: Generator[object, WorkloadReply | None, object] | None = None
        self.reply: WorkloadReply | None = None
        """How the last request ended."""
        self.line: int | None = None
        """The line that has yielded it."""

    def following(self) -> Body | None:
        """Return the next request; None at the end, after which it begins again. Raises `WorkloadFileError`."""
        name = "final" if self._function is self._parts.final else "requests"
        with self._file.running(name, self.line):
            if self._generator is None:
                self._generator, self.reply = self._function(self._client), None
            try:
                request = self._generator.send(self.reply)
            except StopIteration as end:
                self._generator = None
                if end.value is not None:
                    text = f"{name} returned {end.value!r:.60}; yield a request to send it"
                    raise self._file.mistake(self._file.line_of(self._function), text) from None
                return None
        self.line = self._yielding_line()
        return self._checked(request)

    def endless(self) -> Body | None:
        """Return the next request, also from a new beginning; None if that has none."""
        is_new = self._generator is None
        return self.following() or (None if is_new else self.following())

    def _yielding_line(self) -> int | None:
        line, generator = None, self._generator
        while frame := getattr(generator, "gi_frame", None):
            line = frame.f_lineno if frame.f_code.co_filename == self._file.path else line
            generator = getattr(generator, "gi_yieldfrom", None)
        return line

    def _checked(self, request: object) -> Body:
        file, line, key = self._file, self.line, self._parts.independent
        if not isinstance(request, dict) or not isinstance(kind := request.get("type"), str):
            text = 'a request is a dict with a type, such as {"type": "read"}'
            raise file.mistake(line, f"{text}; got {request!r:.80}")
        if not _TYPE.fullmatch(kind):
            text = "use letters, digits, _ and -, begin with a letter, and avoid init and error"
            raise file.mistake(line, f"{kind!r:.60} cannot be the type of a request; {text}")
        if odd := [name for name in request if not isinstance(name, str)]:
            raise file.mistake(line, f"the name of a field must be a string; got {odd[0]!r:.60}")
        if taken := [name for name in _IDS if name in request]:
            raise file.mistake(line, f"the field {taken[0]} belongs to the protocol; rename it")
        if key is not None and request.get(key) is None:
            raise file.mistake(line, f"independent = {key!r}, but this {kind} has no such field")
        body: Body = file.as_json(request, line, f"the request {kind}")
        if self._parts.model is not None:
            check_model(file, self._parts.model, body, line)
        return body


class OwnWorkload(MessageWorkload):
    """Each turn of a client sends the next request of its generator. `workload_of` makes a subclass per file."""

    is_own = True
    file: ClassVar[WorkloadFile]
    read_types: ClassVar[frozenset[str]]

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        """Raises `WorkloadFileError`, as the routines do."""
        super().__init__(options, recorder)
        self._parts = self.file.parts()
        self._unique = count(1).__next__
        self._scripts: dict[int, Script] = {}
        self._reads: deque[Body] = deque(maxlen=_READS_KEPT)
        self._repeated: deque[Body] = deque(maxlen=_REPEATED_KEPT)
        """The latest reads, and those of them that equal an earlier one."""
        self._answered: set[str] = set()
        """The nodes that have answered the final requests."""
        self._finals: dict[Hashable, tuple[Body, Hashable]] = {}
        """Each request of `final`, with its answer; None if it got different ones, or must not be repeated."""
        self._final_writers: set[str] = set()
        """The clients whose `final` has sent a change."""
        self._has_unique_finals = False

    @override
    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        yield from self._take_turn(client)

    @property
    @override
    def reads(self) -> Collection[str]:
        """See `Workload.reads`."""
        return self.read_types

    @property
    @override
    def last_writers(self) -> list[Client]:
        """See `Workload.last_writers`. A judge may rely on the number of clients that write."""
        return self.clients[: self.options.concurrency]

    @property
    @override
    def forbids_stale_reads(self) -> bool:
        """See `MessageWorkload`. Only the file knows, so this assumes it."""
        return True

    @property
    @override
    def why_no_readers(self) -> str:
        """See `MessageWorkload`. A judge may rely on who sends what, and a `get` may take an item."""
        if self._parts.judge is None or self._parts.read_only_types is not None:
            return ""
        name = Path(self.file.path).name
        return f'{name} has a function judge(), but does not name its reads, as in: read_only_types = ["read"]'

    @override
    def look(self, reader: Client) -> Exchange:
        """Repeat a recent read that the file has yielded twice. Any other may have a number that must be unique."""
        if self._repeated and not self.why_no_readers:
            yield from self._send(reader, reader.rng.choice(self._repeated))

    @override
    def final(self, client: Client) -> Exchange:
        """Go through `final`, with a few tries for each request. Without it, send further requests."""
        if self._parts.final is None:
            for _ in range(0 if client.node in self._answered else _LAST_REQUESTS):
                if (yield from self._take_turn(client)):
                    self._answered.add(client.node)
            return
        user = replace(self._user(client), unique=self._unique_in_final)
        script = Script(self.file, self._parts, self._parts.final, user)
        for sent in count():
            if sent >= FINAL_REQUESTS_MAX:
                raise EndlessError(f"after {FINAL_REQUESTS_MAX:,} requests")
            if (body := script.following()) is None:
                self._answered |= {client.node} if sent else set()
                return
            if self._parts.model is None and body["type"] not in self.read_types:
                self._final_writers.add(client.name)
            for _ in range(FINAL_TRIES):
                script.reply = reply = yield from self._send(client, body, FINAL)
                if reply.ok:
                    break
            else:
                return
            self._note_final(client, body, freeze(reply.value))

    def _note_final(self, client: Client, body: Body, answer: Hashable) -> None:
        """A `judge` may assume that no crash separates a change of `final` from a later read, so that is not repeated."""
        first = None if self._final_writers else answer
        known = self._finals.setdefault(key := freeze(body), (body, first))[1]
        if known != answer or client.name in self._final_writers:
            self._finals[key] = body, None

    def rereads(self) -> Rereads:
        """After `final`, return the reads that may be sent again. One with a unique number may not."""
        parts, types = self._parts, self.read_types
        reads = [
            x for x in self._finals.values() if x[1] is not None and not self._has_unique_finals
        ]
        if parts.final is None and parts.model is not None:
            reads = [(body, None) for body in {freeze(x): x for x in self._repeated}.values()]
        elif parts.model is not None and parts.read_only_types is None:
            bodies = [body for _, body in _trial(self.file) if body]
            types = frozenset(
                unchanging_types(parts.model, bodies + [x for x, _ in reads[-_READS_KEPT:]])
            )
        reads = [one for one in reads if one[0]["type"] in types][-_READS_KEPT:]
        return Rereads(
            reads, self._send, self.now, self.settle_s, is_linearizable=parts.model is not None
        )

    def _unique_in_final(self) -> int:
        self._has_unique_finals = True
        return self._unique()

    @override
    def unconfirmed(self) -> str:
        """See `Workload.unconfirmed`. One node is enough, since it may be the leader of the others."""
        return "" if self._answered else "no node answered the last requests"

    @override
    def judge_final(self) -> Iterator[Finding]:
        """See `Workload`. The file's judge cannot tell which nodes were silent, so this names them."""
        if not self._answered or not self.writes:
            yield from super().judge_final()
            return
        silent = [node for node in self.options.nodes if node not in self._answered]
        reason = f"{len(self._answered)} of {len(self.options.nodes)} healed nodes answered the last requests"
        yield Finding(
            LAST_READS, Verdict.PASS, reason + (f"; {','.join(silent)} did not" if silent else "")
        )

    def _user(self, client: Client) -> WorkloadClient:
        return WorkloadClient(client.number, client.rng, self._unique)

    def _script(self, client: Client) -> Script:
        if client.number not in self._scripts:
            parts, user = self._parts, self._user(client)
            self._scripts[client.number] = Script(self.file, parts, parts.requests, user)
        return self._scripts[client.number]

    def _take_turn(self, client: Client) -> Routine[bool]:
        script = self._script(client)
        if (body := script.endless()) is None:
            return False
        if body["type"] in self.read_types:
            if body in self._reads:
                self._repeated.append(body)
            self._reads.append(body)
        script.reply = reply = yield from self._send(client, body)
        return reply.ok

    def _send(self, client: Client, body: Body, mark: str = "") -> Routine[WorkloadReply]:
        fields = {name: value for name, value in body.items() if name != "type"} or None
        argument = ([mark, fields] if fields else mark) if mark else fields
        key: Hashable = freeze(body[name]) if (name := self._parts.independent) else None
        outcome = yield from self._ask(client, Request(body, argument, key, VALUE))
        if outcome.error is None:
            return WorkloadReply("ok", outcome.value, None)
        return WorkloadReply("failed" if outcome.is_definite else "unknown", None, outcome.error)

    @override
    def _outcome(self, request: Request, reply: Body | None) -> Outcome:
        """The answer is the field `value`. If the reply has other fields, it is all of them."""
        if reply is not None and reply.get("type") == f"{request.body['type']}_ok":
            fields = {name: x for name, x in reply.items() if name not in ("type", *_IDS)}
            value = fields.get(VALUE) if fields.keys() <= {VALUE} else fields
            reply = {"type": reply["type"], VALUE: value}
        return super()._outcome(request, reply)

    @override
    def _is_write(self, request: Body) -> bool:
        return request["type"] not in READS and request["type"] not in self.read_types


def workload_of(path: str) -> type[OwnWorkload]:
    """Return the workload of a file. Raises `WorkloadFileError` for every mistake that shows without a run."""
    return _workload(read_workload(path))


@lru_cache(maxsize=8)
def _workload(read: WorkloadFile) -> type[OwnWorkload]:
    for (line, one), (_, other) in zip(_trial(read), _trial(read), strict=False):
        if one != other:
            raise read.mistake(
                line,
                f"the same seed gave {one!r:.80} and then {other!r:.80}, so no run could be repeated;"
                " take random choices from client.random, and new values from client.unique()",
            )

    class OfFile(OwnWorkload):
        file, model = read, read.path
        has_final_phase = read.parts().final is not None
        read_types = _read_types(read)

    return OfFile


def _read_types(file: WorkloadFile) -> frozenset[str]:
    """Return the types that the file declares, or else those that its `Model` shows, or else the usual names."""
    parts, requests = file.parts(), [body for _, body in _trial(file) if body]
    if parts.read_only_types is not None:
        return frozenset(parts.read_only_types)
    if parts.model is not None and (found := unchanging_types(parts.model, requests)):
        return frozenset(found)
    named = frozenset((*READS, "get"))
    return named if any(body["type"] not in named for body in requests) else frozenset(READS)


def _trial(file: WorkloadFile) -> list[tuple[int | None, Body | None]]:
    """Return the first requests of a client that gets no answers, each with its line."""
    parts, client = file.parts(), WorkloadClient(0, Random(0), count(1).__next__)
    script, found = Script(file, parts, parts.requests, client), []
    for _ in range(_TRIAL_REQUESTS):
        body = script.endless()
        found.append((script.line, body))
        script.reply = WorkloadReply("unknown", None, "timeout")
    return found
