"""The requests with which a stage checks that a retry takes effect once. No I/O.

Each case has a key of its own, and a few requests whose answers are known. The last of them leaves a value that
a second execution of an earlier one would change, or that would change its answer. `workloads.sessions`
describes the fields `session` and `seq`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import count
from typing import Final, NamedTuple

from cluster.external.maelstrom.services import Body, ErrorCode
from cluster.testing.chaos.workloads.sessions import described, result_of

_FIRST: Final = 2_000_000_000
"""Keys and sessions begin here, above those of a workload and of the other steps."""


class Probe(NamedTuple):
    """A request, and what a right node answers."""

    body: Body
    expected: str | int | None
    """"accepted" or "refused" for a change, and the value for a read. None: any answer, or none."""
    context: str = ""
    """What has happened before, for the text of a failure."""

    def is_answered(self, reply: Body) -> bool:
        """Tell whether a reply comes from the store, and is no error such as "not the leader"."""
        return bool(result_of(self.body["type"], reply))

    def mistake(self, reply: Body, who: str) -> str:
        """Return what is wrong with a reply; empty if nothing."""
        if self.expected is None or not self.is_answered(reply):
            return ""
        if self.body["type"] != "read":
            result = result_of(self.body["type"], reply)
            text = f"{who} {result} {described(self.body)}, {self.context}"
            return "" if result == self.expected else text
        is_missing = reply.get("code") == ErrorCode.KEY_DOES_NOT_EXIST
        found = "no value" if is_missing else f"{reply.get('value')!r:.80}"
        text = f"{who} returned {found} instead of {self.expected} {self.context}"
        return "" if reply.get("value") == self.expected else text


@dataclass(frozen=True, slots=True)
class _Case:
    copy: Probe
    read: Probe


class Retried:
    """The cases so far."""

    def __init__(self) -> None:
        self._numbers = count(_FIRST)
        self._cases: list[_Case] = []

    def new_cases(self) -> Iterator[Probe]:
        """Yield the requests of further cases. Each must be answered before the next is sent."""
        # A second execution refuses this cas.
        key = next(self._numbers)
        cas = self._change("cas", key, {"from": 1, "to": 2})
        yield from self._case(2, cas, self._write(key, 1), cas)
        # A second execution overwrites a later write.
        key = next(self._numbers)
        write = self._write(key, 1)
        yield from self._case(2, write, write, self._write(key, 2))
        # A second execution accepts this cas.
        key = next(self._numbers)
        cas = self._change("cas", key, {"from": 2, "to": 3})._replace(expected="refused")
        yield from self._case(2, cas, self._write(key, 1), cas, self._write(key, 2))
        # A late copy overwrites the next write of its own session.
        write = self._write(next(self._numbers), 1)
        later = write._replace(body=write.body | {"value": 2, "seq": 2})
        yield from self._case(2, write._replace(expected=None), write, later)

    def retries(self) -> Iterator[Probe]:
        """Yield a copy of a request of each case, and then a read of its key."""
        for case in self._cases:
            yield case.copy
            yield case.read

    def _case(self, value: int, copied: Probe, *probes: Probe) -> Iterator[Probe]:
        yield from probes
        kind = "a retry" if copied.expected else "a late copy"
        read = {"type": "read", "key": copied.body["key"]}
        self._cases.append(
            _Case(
                copied._replace(context=f"a retry of a request that was {copied.expected}"),
                Probe(read, value, f"after {kind} of {described(copied.body)}"),
            )
        )

    def _write(self, key: int, value: int) -> Probe:
        return self._change("write", key, {"value": value})

    def _change(self, kind: str, key: int, fields: Body) -> Probe:
        body = {"type": kind, "key": key, **fields, "session": next(self._numbers), "seq": 1}
        return Probe(body, "accepted", "but its only execution must have the opposite result")
