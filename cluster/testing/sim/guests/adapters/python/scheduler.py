"""Runs timers and waiting threads. When all of them wait, it ends the step."""

from __future__ import annotations

import heapq
import itertools
import sys
from collections import deque
from typing import Any, Final, NoReturn

from .lockstep import LOOKS_MAX, MS, lockstep
from .patching import Function
from .refusals import THREADS, refuse


class Call:
    """A scheduled call. It implements gevent's `ICallback` and `IWatcher`."""

    def __init__(self, seconds: float = 0) -> None:
        self.seconds = seconds
        self.callback: Function | None = None
        self.args: Any = None
        self.number = -1

    def __bool__(self) -> bool:
        """Tell whether it is pending or runs. gevent's locks must not schedule a second call until then."""
        return self.args is not None

    @property
    def pending(self) -> bool:
        """Whether it has yet to begin."""
        return self.callback is not None

    active = pending

    def start(self, callback: Function, *args: Any, **_: object) -> None:
        """Start it as a timer."""
        self.callback, self.args = callback, args
        scheduler.add_timer(self)

    def stop(self, *_: object) -> None:
        """Cancel it."""
        self.callback, self.args, self.number = None, None, -1

    def __enter__(self) -> Call:
        return self

    close = __exit__ = stop


class Scheduler:
    """Decides what runs next. It implements the part of gevent's `ILoop` that threads need."""

    default = True
    error_handler: Any = None
    gevent: Any = None
    is_in_job = False
    """Whether a job of an executor runs without gevent. It cannot wait then."""

    def __init__(self) -> None:
        self._ready: deque[Call] = deque()
        self._timers: list[tuple[int, int, int, Call]] = []
        self._numbers = itertools.count()
        self.conditions: list[tuple[Function, Function]] = []
        """Pairs of a test, and what to call with its result once that is true."""

    def run_callback(self, function: Function, *args: Any) -> Call:
        """Call a function within this step."""
        self._ready.append(call := Call())
        call.callback, call.args = function, args
        return call

    run_callback_threadsafe = run_callback

    def timer(self, after: float, *_: object, **__: object) -> Call:
        """Return a timer that has not started."""
        return Call(after)

    def update_now(self) -> None:
        """Do nothing, because the time is always current."""

    def add_timer(self, call: Call) -> None:
        """Schedule a call. Any delay lasts at least until the next ms."""
        due_ns = lockstep.read_clock() + int(min(call.seconds, 1e9) * 1e9)
        due_ms = max(due_ns // MS, lockstep.now_ms + 1) if call.seconds > 0 else lockstep.now_ms
        if call.seconds <= 0:
            due_ms += lockstep.pause_ms()
        call.number = next(self._numbers)
        heapq.heappush(self._timers, (due_ms, due_ns, call.number, call))

    def run(self) -> NoReturn:
        """Run as gevent's hub."""
        while True:
            try:
                self._advance()
            except BaseException:
                self.error_handler.handle_error(None, *sys.exc_info())

    def wait(self, test: Function | None, seconds: float | None = None) -> Any:
        """Block the caller until `test` returns something true, and return that; None after `seconds`."""
        if self.is_in_job:
            refuse(THREADS)
        results: list[Any] = []
        wake = self.gevent.getcurrent().switch if self.gevent else results.append
        if test is not None:
            self.conditions.append((test, wake))
        timer = Call(seconds or 0)
        if seconds is not None:
            timer.start(wake, None)
        try:
            if self.gevent:
                return self.gevent.get_hub().switch()
            while not results:
                self._advance()
            return results[0]
        finally:
            timer.stop()
            if test is not None and (test, wake) in self.conditions:
                self.conditions.remove((test, wake))

    def park(self, waiters: deque[Call], seconds: float | None) -> bool:
        """Block a thread until `wake_first` wakes it. Return False after `seconds`."""
        call, timer = Call(), Call(seconds or 0)
        call.callback, call.args = self.gevent.getcurrent().switch, (True,)
        if seconds is not None:
            timer.start(call.callback, False)
        waiters.append(call)
        try:
            return bool(self.gevent.get_hub().switch())
        finally:
            if call.pending and call in waiters:
                waiters.remove(call)
            call.stop()
            timer.stop()

    def wake_first(self, waiters: deque[Call]) -> None:
        """Run a parked thread until it waits again. Only a scheduled call may do that."""
        self._call(waiters.popleft())

    def look(self) -> None:
        """Count a look at a lock, a queue or a thread. After very many, they are the polls of a loop."""
        lockstep.looks += 1
        if lockstep.looks > LOOKS_MAX:
            lockstep.polls += 1
            self.pause_loop()

    def pause_loop(self) -> None:
        """If the program polls in a loop, let the other threads run, and wait for the next step."""
        if not (pause_ms := lockstep.pause_ms()):
            return
        lockstep.looks = 0  # the threads that run next have work to do
        if self.is_in_job or (self.gevent and self.gevent.getcurrent() is self.gevent.get_hub()):
            lockstep.next_step(lockstep.now_ms + pause_ms)
        else:
            steps = lockstep.steps
            self.wait(lambda: lockstep.steps != steps, pause_ms / 1000)

    def read_clock(self) -> int:
        """Return the time in ns to the program, for which that is a poll."""
        self.pause_loop()
        return lockstep.read_clock()

    def poll(self, test: Function, seconds: float | None) -> Any:
        """Like `wait`, but return at once if possible."""
        if seconds == 0:
            self.read_clock()
            if not self._ready and not (self.conditions and lockstep.inbox):
                return test()
        return test() or self.wait(test, seconds)

    def _advance(self) -> None:
        if self._ready:
            return self._call(self._ready.popleft())
        for index, (test, wake) in enumerate(self.conditions):
            if result := test():
                del self.conditions[index]
                wake(result)
                return None
        timers = self._timers
        while timers and timers[0][2] != timers[0][3].number:
            heapq.heappop(timers)
        if not timers or timers[0][0] > lockstep.now_ms:
            return lockstep.next_step(timers[0][0] if timers else None)
        _, due_ns, _, call = heapq.heappop(timers)
        lockstep.clock_ns = max(lockstep.clock_ns, due_ns)
        return self._call(call)

    def _call(self, call: Call) -> None:
        callback, call.callback = call.callback, None
        if callback is not None:
            try:
                callback(*call.args)
            finally:
                if not call.pending:  # a timer may have been started again
                    call.args = None


scheduler: Final = Scheduler()
