"""Speaks the simulator's protocol on behalf of the program."""

from __future__ import annotations

import json
import os
import signal
from os import _exit, write
from signal import getitimer, setitimer
from typing import Final

from .refusals import LONG_STEP_S

MS: Final = 1_000_000
POLLS_MAX: Final = 100_000
"""So many polls without a wait show that a program polls in a loop. They take up to a second."""
SLOW_POLLS: Final = 2000
"""So many are enough in a step that has nearly used `LONG_STEP_S`, and would soon fail as a hang.

The clock stands still after so many readings, so a loop that waits sees the same on a fast and on a slow machine.
"""
_NEARLY_S: Final = 0.5
LOOP_POLLS: Final = 32
"""From then on, time passes after so many polls without output."""
LOOKS_MAX: Final = 1000
"""So many looks at locks, queues and threads without a wait or output are ordinary work. Further ones are polls."""
PAUSE_MS_MAX: Final = 8
"""It passes by a quarter of the time since the last message, and so a deadline is noticed at most this late."""
CHUNK_BYTES: Final = 8 << 10
"""Of output. With more, a slow loop that sends would run out of time before the simulator sees a message."""
_UNSENT_BYTES: Final = 4 << 10
_IS_PROBE: Final = "RAFTDECK_PROBE" in os.environ  # see choice.py
_IS_WATCHED: Final = "RAFTDECK_WATCHED" in os.environ  # see processes.py
_UNSENT: Final = b"\nraftdeck: unsent output: "  # see runtimes.py
DONE: Final = b'{"src":"%b","dest":"raftdeck","body":{"type":"done","wake":%b,"reset":true' + (
    b',"msg_id":-1}}\n' if _IS_PROBE else b"}}\n"
)


class Lockstep:
    """The exchange with the simulator: the program's input, output and time."""

    def __init__(self) -> None:
        self.inbox, self.outbox = bytearray(), bytearray()
        self.now_ms = self.clock_ns = self.polls = self.looks = self.steps = self._active_ms = 0
        self._polls_max = LOOP_POLLS if "RAFTDECK_POLLS" in os.environ else POLLS_MAX
        self._name, self._parent, self._phase_ns = b"", -1, 0

    def take_stdin(self) -> None:
        """Keep the simulator's lines from the program."""
        self.lines = os.fdopen(os.dup(0), "rb")
        os.dup2(os.pipe()[0], 0)  # the program's stdin is a pipe, but its data is in `inbox`

    def begin(self, line: bytes, parent: int) -> int:
        """Take an `init`, and return its seed. The next `init` goes to the pipe `parent`."""
        init = json.loads(line)
        seed: int = init["body"].pop("seed")
        self._name, self._parent, self._phase_ns = init["dest"].encode(), parent, seed % (MS // 2)
        self.now_ms = self._active_ms = init.pop("now")
        self.clock_ns = self.now_ms * MS + self._phase_ns
        self.inbox += (
            line if _IS_PROBE else json.dumps(init, separators=(",", ":")).encode() + b"\n"
        )
        return seed

    def read_clock(self) -> int:
        """Return the time in ns. A reading takes 1 µs, because programs use timestamps as unique ids."""
        self.polls += 1
        if self.clock_ns < (self.now_ms + 2) * MS:
            self.clock_ns += 1000
        return self.clock_ns

    def pause_ms(self) -> int:
        """Return how much time must pass now because the program polls in a loop, or 0."""
        is_slow = self.polls > SLOW_POLLS and getitimer(signal.ITIMER_PROF)[0] < _NEARLY_S
        if self.polls <= self._polls_max and not is_slow:
            return 0
        self._polls_max = LOOP_POLLS
        return max(1, min((self.now_ms - self._active_ms) // 4, PAUSE_MS_MAX))

    def send(self, chunk: bytes) -> int:
        """Collect output, so that the simulator wakes only once in a step."""
        self.outbox += chunk
        self.polls, self.looks, self._active_ms = 0, 0, self.now_ms
        if len(self.outbox) > CHUNK_BYTES or (_IS_WATCHED and self.outbox.startswith(b"{")):
            self.flush()
        return len(chunk)

    def show_unsent(self) -> None:
        """Hand over the last output of a program that ends."""
        if self.outbox:
            write(2, _UNSENT + self.outbox[-_UNSENT_BYTES:].replace(b"\n", b"\r") + b"\n")
            self.outbox.clear()

    def flush(self, last: bytes = b"") -> None:
        """Write all complete lines, and then `last`."""
        end = self.outbox.rfind(b"\n") + 1
        rest = self.outbox[:end] + last
        del self.outbox[:end]
        while rest:
            try:
                del rest[: write(1, rest)]
            except BlockingIOError:
                os.set_blocking(1, True)

    def next_step(self, wake_ms: int | None) -> None:
        """End this step, and wait for the next. A new `init` ends the process."""
        done = DONE % (self._name, b"null" if wake_ms is None else b"%d" % wake_ms)
        if _IS_PROBE and self._polls_max == LOOP_POLLS:
            done = done.replace(b":-1}", b":-2}")
        self.flush(done)
        line = self.lines.readline()
        body = json.loads(line)["body"] if b'"node_ids"' in line else {}
        if not line or (body.get("type") == "init" and "seed" in body):
            write(self._parent, line)
            _exit(0)
        message, _, now = line.rpartition(b',"now":')
        self.now_ms, self.polls, self.looks, self.steps = int(now[:-2]), 0, 0, self.steps + 1
        setitimer(signal.ITIMER_PROF, LONG_STEP_S)
        self.clock_ns = max(self.clock_ns, self.now_ms * MS + self._phase_ns)
        if not message.startswith(b'{"src":"raftdeck"'):
            self.inbox += message + b"}\n"
            self._active_ms = self.now_ms


lockstep: Final = Lockstep()
