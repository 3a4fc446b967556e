"""The load that makes a demo's dashboard move: it rises and falls, and overwrites a few keys.

The writer's keys stay in memory, so it cannot write many bytes. These keys take 1 MiB however long the
demo runs. Only one request is under way, so a busy machine gets less load, and an outage leaves no backlog.
"""

import contextlib
import math
import random
import threading
import time
from itertools import cycle, islice
from typing import Final

from cluster.client.api import Client
from cluster.client.types import ClientError
from cluster.emulator.load.plan import LoadPlan
from cluster.emulator.load.run import Load
from cluster.emulator.load.workload import Item, Workload
from cluster.emulator.status.frames import ClusterFrame
from cluster.testing.load.demo import PUT_TIMEOUT_S, Acknowledged
from wal import SyncPolicy

LOG_POLICY: Final = SyncPolicy(segment_bytes=16 << 20)
"""A node keeps several segments. At the default size, the waves would fill over 300 MB per node."""
KEYS: Final = tuple(b"#wave:%03d" % number for number in range(256))
STEP_S: Final = 0.05
PERIOD_S: Final = 13.0
PUTS_MEAN: Final = 100
"""Puts of a step: 2,000 a second. They vary by `SWING` times this number."""
SWING: Final = 0.7
STEP_BYTES: Final = 1_000_000
"""Mean size of a step on all nodes together: 20 MB/s."""
VALUE_BYTES_MAX: Final = 4_096
LARGE_S: Final = 120.0
"""After this time (2.4 GB) the waves are small, to spare the disk of a demo that is left running."""
REVIVED_S: Final = 30.0
SMALL_STEP_S: Final = 0.25
SMALL_STEP_BYTES: Final = 100_000
"""0.4 MB/s, or 1.4 GB an hour."""


def step_at(seconds: float, nodes: int) -> tuple[int, int, float]:
    """Return the number of puts at a time of the demo, the bytes of each, and the seconds to the next step."""
    size, step_s = (STEP_BYTES, STEP_S) if seconds < LARGE_S else (SMALL_STEP_BYTES, SMALL_STEP_S)
    puts = round(PUTS_MEAN * (1 + SWING * math.sin(math.tau * seconds / PERIOD_S)))
    return puts, min(VALUE_BYTES_MAX, size // (PUTS_MEAN * nodes)), step_s


class Waves:
    """Writes in the background, and counts the puts of each key in `acknowledged`."""

    def __init__(self, client: Client, nodes: int, acknowledged: Acknowledged) -> None:
        """Write with `client`, which the caller closes after `finish`."""
        self._client = client
        self._nodes = nodes
        self._acknowledged = acknowledged
        self.is_paused = False
        self._began_s = time.monotonic()
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Begin, or continue after `finish` has returned True."""
        self._stopping.clear()
        self._thread = threading.Thread(target=self._work, name="waves", daemon=True)
        self._thread.start()

    def revive(self) -> None:
        """Make the waves large for at least `REVIVED_S`, because somebody is watching."""
        excess_s = time.monotonic() - self._began_s - (LARGE_S - REVIVED_S)
        self._began_s += max(0, math.ceil(excess_s / PERIOD_S)) * PERIOD_S

    def see(self, frame: ClusterFrame) -> None:
        """Pause while the cluster's own load runs, so that its figures show only the effect of the knobs."""
        self.is_paused = frame.knobs is not None and frame.knobs.load

    def finish(self, timeout_s: float) -> bool:
        """Stop, and wait for the last answer. False if it is missing in the end."""
        self._stopping.set()
        if self._thread is None:
            return True
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def _work(self) -> None:
        keys, due_s = cycle(KEYS), 0.0
        while not self._stopping.wait(due_s - time.monotonic()):
            now_s = time.monotonic()
            puts, value_bytes, step_s = step_at(now_s - self._began_s, self._nodes)
            due_s = now_s + step_s
            if not self.is_paused:
                value = random.randbytes(value_bytes)
                self._write([Item(key, value) for key in islice(keys, puts)])

    def _write(self, items: list[Item]) -> None:
        puts = len(items)
        step = Workload("a wave", puts, puts * len(items[0].value), lambda _round: iter(items))
        plan = LoadPlan(step, puts, operations=puts, timeout_s=PUT_TIMEOUT_S, bulk=puts)
        with contextlib.suppress(ClientError):  # the demo has closed the client
            Load(self._client, plan, self).run()

    def submitted(self, key: bytes, value: bytes | None) -> bytes:
        """See `cluster.emulator.load.submitter.Observer`."""
        self._acknowledged.overwrites_sent[key] += 1
        return key

    def answered(self, operation: bytes, answer: object) -> None:
        """Count a put, unless it has failed: the user may have taken the quorum away."""
        if not isinstance(answer, ClientError):
            self._acknowledged.overwrites_acked[operation] += 1
