"""Lets threads wait for locks, events and queues as they do in the standard library.

gevent has its own events and queues, but they differ from Python's: an event can lose a signal or invent one, and a
queue lacks `mutex`. So the standard classes stay, with new methods for waiting. These wake threads in gevent's order,
with which stored schedules were found: in one scheduled call, and the longest waiter first.
"""

from __future__ import annotations

import sys
from collections import deque
from typing import Any, Final

from .lockstep import lockstep
from .patching import Function, checked_seconds, patch
from .scheduler import Call, scheduler

_STARVED_MS: Final = 1000
_STARVED_STEPS: Final = 32
"""A lock whose waiters were overtaken for so long, and in so many steps, serves them in order from then on."""


def replace_waits() -> None:
    """Call it after gevent has patched `threading`."""
    import threading

    _replace_locks(type(threading.Lock()))
    _replace_semaphores(threading.Semaphore)
    patch(threading.Event, __init__=Event.__init__, set=Event.set, wait=Event.wait)
    patch(threading.Event, is_set=Event.is_set, clear=Event.clear, _at_fork_reinit=lambda _: None)
    thread = threading.Thread  # `patch` also guards the two methods that stay
    patch(thread, is_alive=_looking(thread.is_alive), start=thread.start, join=thread.join)
    _replace_queues()


def _looking(method: Function) -> Function:
    """A loop that only looks at an object must let the thread run that changes it."""

    def look(self: Any) -> Any:
        scheduler.look()
        return method(self)

    return look


def _replace_locks(lock: Any) -> None:
    real_acquire, real_release = lock.acquire, lock.release

    def acquire(self: Any, blocking: bool = True, timeout: float = -1) -> bool:
        scheduler.look()
        if not self.counter:
            timeout = checked_seconds(timeout)
            if is_taken := bool(real_acquire(self, blocking, timeout)):
                self.overtaken = None
            return is_taken
        if self.linkcount() and _is_starving(self):
            scheduler.gevent.sleep()
        return bool(real_acquire(self, blocking, timeout))

    def release(self: Any, *_: object) -> None:
        real_release(self)

    patch(lock, acquire=acquire, __enter__=acquire, release=release, __exit__=release)
    patch(lock, locked=_looking(lock.locked), overtaken=None, is_fair=False)


def _replace_semaphores(semaphore: Any) -> None:
    real_acquire = semaphore.acquire

    def acquire(self: Any, blocking: bool = True, timeout: float | None = None) -> bool:
        if self._value and self._takers and _is_starving(self):
            scheduler.gevent.sleep()
        self._takers += 1
        try:
            is_taken = bool(real_acquire(self, blocking, timeout))
        finally:
            self._takers -= 1
        if not self._takers:
            self.overtaken = None
        return is_taken

    patch(semaphore, acquire=acquire, __enter__=acquire, _takers=0, overtaken=None, is_fair=False)


def _is_starving(lock: Any) -> bool:
    """Note that a thread takes a lock for which others wait. Real threads do not win that race for ever."""
    since_ms, steps, last = lock.overtaken or (lockstep.now_ms, 0, -1)
    lock.overtaken = since_ms, steps + (last != lockstep.steps), lockstep.steps
    lock.is_fair |= steps >= _STARVED_STEPS and lockstep.now_ms - since_ms >= _STARVED_MS
    return bool(lock.is_fair) and scheduler.gevent.getcurrent() is not scheduler.gevent.get_hub()


def _wake_all(waiters: deque[Call]) -> None:
    while waiters:
        scheduler.wake_first(waiters)


class Event:
    """The methods of `threading.Event`."""

    def __init__(self) -> None:
        self._flag = False
        self._waiters: deque[Call] = deque()
        self._waking = Call()

    def is_set(self) -> bool:
        """Return the flag."""
        scheduler.look()
        return self._flag

    def set(self) -> None:
        """Wake the threads that wait now, even if the flag is cleared before they run."""
        self._flag = True
        if self._waiters:
            if not self._waking.pending:
                self._waking = scheduler.run_callback(_wake_all, deque())
            self._waking.args[0].extend(self._waiters)
            self._waiters.clear()

    def clear(self) -> None:
        """Clear the flag."""
        self._flag = False

    def wait(self, timeout: float | None = None) -> bool:
        """Wait for the flag."""
        scheduler.look()
        if not self._flag:
            seconds = None if timeout is None else checked_seconds(max(timeout, 0))
            return scheduler.park(self._waiters, seconds)
        return not self._waking.pending or scheduler.park(self._waking.args[0], None)


class _Waiters:
    """The threads that wait for one queue."""

    def __init__(self) -> None:
        self.getters: deque[Call] = deque()
        self.putters: deque[Call] = deque()
        self.joiners: deque[Call] = deque()
        self._waking = Call()

    def wake_soon(self, queue: Any) -> None:
        if not self._waking.pending:
            self._waking = scheduler.run_callback(self._wake, queue)

    def wake_joiners(self) -> None:
        if self.joiners:
            scheduler.run_callback(_wake_all, self.joiners.copy())
            self.joiners.clear()

    def _wake(self, queue: Any) -> None:
        while self._can_put(queue) or self._can_get(queue):
            if self._can_put(queue):
                scheduler.wake_first(self.putters)
            if self._can_get(queue):
                scheduler.wake_first(self.getters)

    def _can_put(self, queue: Any) -> bool:
        return bool(self.putters) and (not _is_full(queue) or _is_shut(queue))

    def _can_get(self, queue: Any) -> bool:
        return bool(self.getters) and (queue._qsize() or _is_shut(queue))


def _is_full(queue: Any) -> bool:
    return bool(0 < queue.maxsize <= queue._qsize())


def _is_shut(queue: Any) -> bool:
    return sys.version_info >= (3, 13) and queue.is_shutdown is True


def _replace_queues() -> None:
    import queue

    module: Any = queue  # `ShutDown` is new in Python 3.13
    real_init = queue.Queue.__init__

    def init(self: Any, maxsize: int = 0) -> None:
        real_init(self, maxsize)
        waiters = self._raftdeck = _Waiters()
        # `shutdown` notifies these conditions, and so do programs that reach into a queue.
        self.not_empty.notify = self.not_full.notify = lambda *_, **__: waiters.wake_soon(self)
        self.all_tasks_done.notify = lambda *_, **__: waiters.wake_joiners()

    def wait(self: Any, ours: deque[Call], theirs: deque[Call], timeout: float | None) -> bool:
        if theirs:
            self._raftdeck.wake_soon(self)
        return scheduler.park(ours, timeout)

    def put(self: Any, item: Any, block: bool = True, timeout: float | None = None) -> None:
        waiters = self._raftdeck
        if _is_full(self):
            scheduler.look()
        if block and self.maxsize > 0:
            _check_timeout(timeout)
        is_blocked = _is_full(self) and not _is_shut(self)
        if is_blocked and not (block and wait(self, waiters.putters, waiters.getters, timeout)):
            raise queue.Full
        if _is_shut(self):
            raise module.ShutDown
        self._put(item)
        self.unfinished_tasks += 1
        if waiters.getters and not is_blocked:
            waiters.wake_soon(self)

    def get(self: Any, block: bool = True, timeout: float | None = None) -> Any:
        waiters = self._raftdeck
        if not self._qsize():
            scheduler.look()
        if block:
            _check_timeout(timeout)
        if self._qsize():
            if waiters.putters:
                waiters.wake_soon(self)
        elif not _is_shut(self) and not (
            block and wait(self, waiters.getters, waiters.putters, timeout)
        ):
            raise queue.Empty
        if _is_shut(self) and not self._qsize():
            raise module.ShutDown
        return self._get()

    def task_done(self: Any) -> None:
        if self.unfinished_tasks <= 0:
            raise ValueError("task_done() called too many times")
        self.unfinished_tasks -= 1
        if not self.unfinished_tasks:
            self._raftdeck.wake_joiners()

    def join(self: Any) -> None:
        if self.unfinished_tasks:
            scheduler.park(self._raftdeck.joiners, None)

    patch(queue.Queue, __init__=init, put=put, get=get, task_done=task_done, join=join)
    patch(queue, SimpleQueue=type("SimpleQueue", (queue.Queue,), {"__module__": "queue"}))


def _check_timeout(timeout: float | None) -> None:
    if timeout is not None and checked_seconds(timeout) < 0:
        raise ValueError("'timeout' must be a non-negative number")
