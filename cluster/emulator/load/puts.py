"""How a load hands its puts to a store: as a list, whose answers come back to a listener in lists."""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, runtime_checkable

if TYPE_CHECKING:
    from cluster.client.api import PutListener, TaggedPut


@runtime_checkable
class PutSink(Protocol):
    """Takes the independent puts of a load."""

    @property
    def puts_max(self) -> int:
        """How many puts one call may start."""

    def put_each(self, puts: Sequence[TaggedPut], timeout_s: float, listener: PutListener) -> None:
        """Start puts. `listener` gets each answer once, on any thread. If this raises, no put was started."""


class Writable(Protocol):
    """The client of a store that returns a future for each put."""

    def put_nowait(self, key: bytes, value: bytes, timeout: float, /) -> Any:
        """Start a put. Return a future of an `Outcome`, which fails only with a `ClientError`."""


class _FutureSink:
    """A `Writable` as a `PutSink`."""

    puts_max = 1
    """Starting a put may block or fail, so the load checks its clock and its plan after each."""

    def __init__(self, client: Writable) -> None:
        self._client = client

    def put_each(self, puts: Sequence[TaggedPut], timeout_s: float, listener: PutListener) -> None:
        """Start the only put in `puts` (`puts_max` is 1), and pass its answer to `listener` with its tag."""
        ((key, value, tag),) = puts
        future = self._client.put_nowait(key, value, timeout_s)
        future.add_done_callback(partial(tell_listener, listener, tag))


def tell_listener(listener: PutListener, tag: Any, future: Any) -> None:
    """Pass the error or the result of a future that is done to a listener."""
    listener([(tag, future.exception() or future.result())])


def sink_of(client: PutSink | Writable) -> PutSink:
    """Return the client itself if it takes lists of puts, or else an adapter for its futures."""
    return client if isinstance(client, PutSink) else _FutureSink(client)
