"""`ClientFuture`: the result of an operation of a `Client` that may not have ended yet."""

import threading
from collections.abc import Callable
from sys import is_finalizing
from typing import override

from cluster.client.bulk import Writes
from cluster.client.engine import on_client_thread
from cluster.client.request import Call, Subject
from cluster.client.types import (
    ClientError,
    Completion,
    DefiniteError,
    IndefiniteError,
    ReadMode,
    Ticket,
    WaitInCallbackError,
)
from cluster.common.arguments import check_seconds
from cluster.common.closing import EXITING
from node.kv.commands import Operation
from wal.arguments import wrong_type


class ClientFuture[T](Call):
    """The future result of one operation. It is done at the operation's deadline at the latest.

    It is a lighter `concurrent.futures.Future`, whose lock and condition cost more than the
    operation itself. This one creates a lock only if a thread has to wait.
    """

    __slots__ = ("_callbacks", "_completion")

    def __init__(
        self,
        subject: Subject,
        deadline: int,
        node: int | None = None,
        mode: ReadMode | None = None,
    ) -> None:
        # `subject` is the operation or query, and `deadline` is in monotonic ns. `node` and `mode` are for reads.
        Call.__init__(self, subject, deadline, node, mode)  # cheaper than super()
        self._completion: Completion | None = None
        """The result or the error, once the operation has ended."""
        self._callbacks: list[Callable[[ClientFuture[T]], object]] = []

    def done(self) -> bool:
        """Whether the operation has ended."""
        return self._completion is not None

    def result(self, timeout: float | None = None) -> T:
        """Wait for the result, or raise the operation's error.

        After `timeout` seconds this raises TimeoutError, but the operation continues.
        """
        completion = self._completion or self._wait(timeout)
        if completion.error is not None:
            raise completion.error
        return completion.result  # type: ignore[return-value]  # `cast` would be a call for every put

    def exception(self, timeout: float | None = None) -> ClientError | None:
        """Wait until the operation has ended. Return its error, or None if it has succeeded."""
        return self._wait(timeout).error

    def add_done_callback(self, callback: Callable[[ClientFuture[T]], object]) -> None:
        """Call `callback(self)` when the operation has ended: at once, or later on the client's thread.

        On the client's thread a callback must not block. Waiting there for an operation raises
        WaitInCallbackError.
        """
        if not callable(callback):
            raise wrong_type("callback", "a function", callback)
        # This needs no lock, because of the order: this method appends the callback and then checks for
        # the completion, while `complete` sets the completion and then takes the callbacks. So at least
        # one of them runs the callback, and only one, since `list.pop` is atomic.
        self._callbacks.append(callback)
        if self._completion is not None:
            self._run_callbacks()

    def complete(self, completion: Completion) -> None:
        """End the operation. The engine calls this; only the first call counts."""
        if self._completion is None:
            self._completion = completion
        if self._callbacks:
            self._run_callbacks()

    @override
    def disown(self, error: ClientError) -> None:
        """Fail the operation in a forked child. The callbacks belong to the parent process and do not run here."""
        if self._completion is None:
            self._completion = Completion(Ticket(0), None, error)

    def _run_callbacks(self) -> None:
        """Run each waiting callback once, and log its errors. Two threads may do this at the same time."""
        callbacks = self._callbacks
        while callbacks:
            try:
                callback = callbacks.pop(0)
            except IndexError:
                return  # another thread took the last one
            try:
                callback(self)
            except KeyboardInterrupt:
                raise  # only possible in the main thread, in a callback that it runs itself
            except BaseException:  # a callback's bug or sys.exit() must not end the client's thread
                import logging

                log = logging.getLogger("raftdeck")
                log.exception("a callback of a client future failed")

    def _wait(self, timeout: float | None) -> Completion:
        """Block until the operation has ended, and return its completion. Raises TimeoutError after `timeout`."""
        if self._completion is None:
            if is_finalizing():  # Python exits, so the client's thread will never complete it
                # A write may already have reached a node. A read changes nothing, so its failure is definite.
                is_write = isinstance(self.subject, Operation | Writes)
                error = IndefiniteError(EXITING) if is_write else DefiniteError(EXITING)
                return Completion(Ticket(0), None, error)
            if on_client_thread():
                raise WaitInCallbackError(
                    "a callback must not wait for an operation (the operation continues): start it with"
                    " put_nowait or get_nowait and add a callback to it, or wait in another thread"
                )
            if timeout is not None:
                check_seconds("timeout", timeout)
            # The lock serves as a cheap event: the second `acquire` blocks until the callback releases it.
            ended = threading.Lock()
            ended.acquire()
            self.add_done_callback(lambda _: ended.release())
            if not ended.acquire(timeout=-1 if timeout is None else timeout):
                raise TimeoutError(f"the operation has not ended after {timeout} s")
        assert self._completion is not None
        return self._completion
