"""The part `calls` of the bench: single calls of one Python client, and the cost of idle watches.

The client takes the members in turn, so two thirds of the calls go through a follower.
"""

import contextlib
import queue
import secrets
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import cycle, islice
from typing import Any, Final

import grpc
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs

from cluster.bench.children import ANSWER_TIMEOUT_S, ChildError
from cluster.bench.clusters import cores_used
from cluster.bench.harness import timed
from cluster.bench.report import median
from cluster.common.exits import CommandError, Exit

IDLE_WATCHES: Final = 200
CALLS_PER_S: Final = 60
"""Calls of each kind for each second of a turn."""
_VALUE: Final = bytes(100)
_SETTLE_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class Side:
    """A server under test. `pids` are its processes, without their children."""

    name: str
    endpoints: Sequence[str]
    pids: Sequence[int]
    stores: bool = True

    def check(self, what: str, *, is_right: bool) -> None:
        """Raise `CommandError` for a wrong result."""
        if not is_right:
            raise CommandError(Exit.FAILED, f"{self.name} gave a wrong answer: {what}")


class _Stream:
    """One call of `Watch`."""

    def __init__(self, channel: Any, timeout_s: float) -> None:
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self.responses = stubs.WatchStub(channel).Watch(
            iter(self._requests.get, None), timeout=timeout_s
        )

    def create(self, key: bytes) -> bool:
        self._requests.put(pb.WatchRequest(create_request={"key": key}))
        response = next(self.responses)
        return bool(response.created and not response.canceled)

    def close(self) -> None:
        self._requests.put(None)
        self.responses.cancel()


def measure(side: Side, seconds: float) -> dict[str, float | None]:
    """Return the medians of one turn. Raises `CommandError` and `ChildError`."""
    try:
        with contextlib.ExitStack() as stack:
            channels = [stack.enter_context(grpc.insecure_channel(x)) for x in side.endpoints]
            found = _latencies(side, channels, max(3, int(CALLS_PER_S * seconds)))
            found["no_watches_cores"] = cores_used(side.pids, seconds, _SETTLE_S)
            with _streams(islice(cycle(channels), IDLE_WATCHES), seconds) as streams:
                for number, stream in enumerate(streams):
                    side.check("an idle watch", is_right=stream.create(b"/idle/%d" % number))
                found["idle_watches_cores"] = cores_used(side.pids, seconds, _SETTLE_S)
    except grpc.RpcError as error:
        raise ChildError(f"a call to {side.name} failed: {error}") from None
    return found


@contextlib.contextmanager
def _streams(channels: Iterator[Any], seconds: float) -> Iterator[list[_Stream]]:
    with contextlib.ExitStack() as stack:
        streams = (_Stream(channel, ANSWER_TIMEOUT_S + seconds) for channel in channels)
        yield [stack.enter_context(contextlib.closing(stream)) for stream in streams]


def _latencies(side: Side, channels: Sequence[Any], calls: int) -> dict[str, float | None]:
    maps, prefix = list(map(stubs.KVStub, channels)), b"/%s/" % secrets.token_hex(4).encode()

    def median_ms(what: str, call: Callable[[int, int], bool]) -> float | None:
        """`call` gets a member and its own number. The first call to each member only connects."""
        times = []
        for number in range(calls + len(maps)):
            seconds, is_right = timed(call, number % len(maps), number)
            times.append(1e3 * seconds)
            side.check(what, is_right=is_right)
        return median(times[len(maps) :])

    def put(member: int, number: int) -> bool:
        request = pb.PutRequest(key=prefix + b"%d" % number, value=_VALUE)
        return bool(maps[member].Put(request, ANSWER_TIMEOUT_S).header.revision or not side.stores)

    def get(member: int, number: int) -> bool:
        found = maps[member].Range(pb.RangeRequest(key=prefix + b"%d" % number), ANSWER_TIMEOUT_S)
        return [item.value for item in found.kvs] == [_VALUE] or not side.stores

    def event(member: int, number: int) -> bool:
        request = pb.PutRequest(key=prefix + b"w%d" % member, value=b"%d" % number)
        written = maps[member].Put.future(request, ANSWER_TIMEOUT_S)
        events = next(streams[member].responses).events
        puts.append(written)  # a future that nobody holds is cancelled
        return [one.kv.value for one in events] == [request.value]

    def create(member: int, number: int) -> bool:
        return streams[member].create(prefix + b"c%d" % number)

    puts: list[Any] = []
    found = {"put_ms": median_ms("a put", put), "get_ms": median_ms("a get", get)}
    with _streams(iter(channels), calls) as streams:
        for member, stream in enumerate(streams):
            side.check("a new watch", is_right=stream.create(prefix + b"w%d" % member))
        found["event_ms"] = median_ms("an event", event)
        for written in puts:
            written.result()
        found["create_watch_ms"] = median_ms("a new watch", create)
    return found
