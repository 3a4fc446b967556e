"""Lets the caller's alarm end a crash test.

Its handler often raises `TimeoutError`. That is an `OSError`, so any code that tolerates a failed call would swallow it.
"""

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType


class _Alarm(BaseException):
    """Carries the handler's error past every `except Exception`."""


@contextmanager
def ended_by_alarm() -> Iterator[None]:
    """If an alarm is pending, let an error of its handler end the block, wherever it is raised."""
    handler, (left_s, _) = signal.getsignal(signal.SIGALRM), signal.getitimer(signal.ITIMER_REAL)
    if not (callable(handler) and left_s and threading.current_thread() is threading.main_thread()):
        yield
        return

    def carry(number: int, frame: FrameType | None) -> None:
        try:
            handler(number, frame)
        except Exception as error:
            raise _Alarm(error) from None

    try:
        signal.signal(signal.SIGALRM, carry)
        yield
    except _Alarm as alarm:
        raise alarm.args[0] from None
    finally:
        signal.signal(signal.SIGALRM, handler)
