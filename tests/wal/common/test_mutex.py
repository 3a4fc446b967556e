"""A Ctrl-C at any call leaves the lock free."""

import sys
from contextlib import suppress
from itertools import count

import pytest

from wal.common.mutex import Mutex


def test_an_interrupt_at_any_call_leaves_it_free():
    for moment in count():
        mutex, calls = Mutex(), count()

        def interrupt(frame, event, _, calls=calls, moment=moment):
            if event in ("call", "c_return") and next(calls) == moment:
                raise KeyboardInterrupt

        with suppress(KeyboardInterrupt):
            sys.setprofile(interrupt)
            with mutex:
                pass
            sys.setprofile(None)
            break
        assert not mutex.locked(), moment
    assert moment >= 3


def test_entering_it_again_is_an_error_that_keeps_it_held():
    with (mutex := Mutex()):
        with pytest.raises(RuntimeError, match="already holds"), mutex:
            pass
        assert mutex.locked()
