"""What the paper calls WAL: processes that each write a log of their own, and never talk to each other.

Each uses the log of a node, with group commit. Unlike the paper's program it syncs, because data that is only
in the page cache says nothing about a disk.

    python -P -m cluster.bench.paper.logs DIRECTORY PARENT_PID
"""

import contextlib
import json
import os
import signal
import sys
import time
from collections import deque
from itertools import cycle, islice
from pathlib import Path
from typing import Final

from cluster.bench.children import ANSWER_TIMEOUT_S, Child, Resources
from cluster.bench.harness import temporary
from cluster.bench.replication.bare_pipe import KEY_BYTES, Plan, encode_plan, make_values, tell
from cluster.bench.replication.contestants import Case, Sample
from node.limits import MIB
from node.system.orphans import die_with_parent
from wal import AppendHandle, Log, LogIdentity, OsFilesystem
from wal.frame import batch_record

_GROUP: Final = 0
_TERM: Final = 1
WARM_SEGMENTS: Final = 3
"""From this segment on, a log overwrites old ones."""


class Logs(Resources):
    """Several such processes. Their files are in `directory` until `close`."""

    def __init__(self, count: int, directory: Path) -> None:
        self._children: list[Child] = []
        with contextlib.ExitStack() as stack:
            stack.enter_context(temporary(directory))
            for name in (f"log-{number + 1}" for number in range(count)):
                command = ["-m", __name__, str(directory / name), str(os.getpid())]
                child = Child(name, command, directory / f"{name}.err")
                self._children.append(stack.enter_context(child))
            for child in self._children:
                child.hear()
            self._stack = stack.pop_all()

    def measure(self, count: int, case: Case, seconds: float) -> Sample:
        """Let `count` logs write at the same time, each the whole case. Return their sum."""
        children, began = self._children[:count], time.monotonic()
        for child in children:
            child.tell(encode_plan(case.plan(seconds)))
        seen = [child.hear(seconds + ANSWER_TIMEOUT_S) for child in children]
        entries, fsyncs = (sum(each[name] for each in seen) for name in ("entries", "fsyncs"))
        rate = entries / (time.monotonic() - began)
        mb_per_s = rate * (KEY_BYTES + case.value_bytes) / 1e6
        return Sample(rate, mb_per_s, entries_per_fsync=entries / fsyncs)


def _write(log: Log, plan: Plan) -> dict[str, int]:
    """Keep batches outstanding as a client does, and release each segment when the next one begins."""
    entries = cycle(make_values(KEY_BYTES + plan.value_bytes))
    before, end = log.stats(), time.monotonic() + plan.seconds
    last, segment = before.entries, log.head_number
    pending: deque[AppendHandle] = deque()
    while not pending or time.monotonic() < end:
        if len(pending) == plan.requests:
            pending.popleft().wait()
        if segment != log.head_number:
            segment = log.head_number
            log.release(_GROUP, last, _TERM)
        batch = batch_record(_GROUP, _TERM, last + 1, list(islice(entries, plan.bulk)))
        pending.append(log.append([batch]))
        last += plan.bulk
    log.release(_GROUP, last, _TERM)
    log.flush().wait()
    return {"entries": last - before.entries, "fsyncs": log.stats().syncs - before.syncs}


def main() -> None:
    """Run one plan per line of standard input."""
    directory, parent = sys.argv[1:]
    if not die_with_parent(int(parent)):
        return
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent handles Ctrl-C
    log, _ = Log.open(OsFilesystem(), directory, LogIdentity(os.urandom(16), 1))
    log.flush().wait()
    while log.head_number < WARM_SEGMENTS:
        _write(log, Case.of(MIB, 16).plan(0.1))
    tell(ready=True)
    while line := sys.stdin.readline():
        tell(**_write(log, Plan(**json.loads(line))))
    log.abort()


if __name__ == "__main__":
    main()
