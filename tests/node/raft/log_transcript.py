"""Scenarios about one write-ahead log on a disk that loses power, fills up and fails.

new                      an empty disk
open                     recover the log and open it; tells what is in it
append N|N-M [term=T]    append entries of 8,000 bytes, each with an fsync of its own
cut N                    remove the entries from N on, as a follower does for a new leader
release N                no longer need the entries up to N, because a snapshot has them
kill · power-cut         end the process · and lose everything that was not synced
tear N start|ends|none|short   the power fails while entry N is written: its start reaches the disk,
                         all but its middle, nothing, or its start, and the file ends there
flip N                   a bit of entry N changes on the disk
fail space|sync · repair from now on, the disk is full, or each fsync fails · the disk works again
files                    the files of the log
power-cut-anywhere N     append N again and again, each time with a power cut before another
                         change of the disk; tells what recovery finds
"""

import errno
import itertools
import os
from collections.abc import Callable, Sequence
from contextlib import suppress

from tests.wal.support import DIRECTORY, batch, open_log, spans, uids, wal_names
from wal import Log, Record, WalError, recover
from wal.faults.memory_disk import MemoryDisk
from wal.faults.power_cut import PowerCut
from wal.frame import frame_size, truncate_record
from wal.segment import number_of_position, offset_of_position, segment_name

ENTRY_BYTES = 8000
FAILURES = {"space": ("pwritev", errno.ENOSPC), "sync": ("datasync", errno.EIO)}


class LogTranscript:
    """Runs the commands of one scenario on one log."""

    def __init__(self) -> None:
        self.disk = MemoryDisk()
        self.log: Log | None = None
        self.lines: list[str] = []
        self.draw_uid = uids()

    def run(self, command: str) -> list[str]:
        """Execute one line; return what it did."""
        self.lines = []
        verb, *words = command.split()
        act: Callable[[Sequence[str]], None] = getattr(self, f"do_{verb.replace('-', '_')}")
        try:
            act(words)
        except WalError as error:
            self.lines.append(f"{type(error).__name__}: {error}")
        return self.lines

    # ---- commands --------------------------------------------------------------------------

    def do_new(self, words: Sequence[str]) -> None:
        self.disk, self.log = MemoryDisk(), None

    def do_open(self, words: Sequence[str]) -> None:
        log, found = open_log(self.disk, draw_uid=self.draw_uid)
        self.log = log
        if found.torn is not None:
            self.lines.append(f"cut off a torn tail: {found.torn.reason}")
        self.lines.append(f"entries: {entries_text(spans(found))}")

    def do_append(self, words: Sequence[str]) -> None:
        terms = [int(word.removeprefix("term=")) for word in words[1:]]
        for index in indexes(words[0]):
            handle = self._log.append([entry(index, *terms)])
            if not handle.durable:
                reason = handle.error or "it waits for space"
                self.lines.append(f"entry {index} is not durable: {reason}")

    def do_cut(self, words: Sequence[str]) -> None:
        self._log.append([truncate_record(0, int(words[0]))])

    def do_release(self, words: Sequence[str]) -> None:
        self._log.release(0, int(words[0]), 1)

    def do_kill(self, words: Sequence[str]) -> None:
        self.disk.kill()

    def do_power_cut(self, words: Sequence[str]) -> None:
        self.disk.power_cut(None)

    def do_tear(self, words: Sequence[str]) -> None:
        index, how = int(words[0]), words[1]
        path = f"{DIRECTORY}/{segment_name(self._log.head_number)}"
        start = offset_of_position(self._log.durable)
        before = self.disk.read(path)
        self._log.append([entry(index)])
        after = self.disk.read(path)
        third = frame_size(ENTRY_BYTES) // 3
        low, high = start + third, start + 2 * third
        self.disk.power_cut(None)
        remains = {
            "none": before,
            "start": after[:low] + before[low:],
            "ends": after[:low] + before[low:high] + after[high:],
            "short": after[:low],
        }
        self.disk.put(path, remains[how])

    def do_flip(self, words: Sequence[str]) -> None:
        found = recover(self.disk, DIRECTORY).groups[0]
        position = next(ref.position for ref in found.batches if ref.base_index == int(words[0]))
        path = f"{DIRECTORY}/{segment_name(number_of_position(position))}"
        self.disk.flip(path, offset_of_position(position) + ENTRY_BYTES // 2)

    def do_fail(self, words: Sequence[str]) -> None:
        failing, code = FAILURES[words[0]]

        def fail(operation: str, path: str) -> None:
            if operation == failing:
                raise OSError(code, os.strerror(code))

        self.disk.before = fail

    def do_repair(self, words: Sequence[str]) -> None:
        self.disk.before = lambda operation, path: None
        self._log.retry()

    def do_files(self, words: Sequence[str]) -> None:
        self.lines.append(" ".join(wal_names(self.disk)))

    def do_power_cut_anywhere(self, words: Sequence[str]) -> None:
        origin, index = self.disk.at_rest(), int(words[0])
        for change in itertools.count(1):
            self.disk = origin.at_rest()
            log, _ = open_log(self.disk, draw_uid=self.draw_uid)
            place = self._append_until(log, change, index)
            if place is None:
                break
            self.disk.power_cut(None)
            found = spans(open_log(self.disk, draw_uid=self.draw_uid)[1])
            self.lines.append(f"before {place}: {entries_text(found)}")

    # ---- small parts -----------------------------------------------------------------------

    @property
    def _log(self) -> Log:
        assert self.log is not None, "open the log first"
        return self.log

    def _append_until(self, log: Log, change: int, index: int) -> str | None:
        """Append an entry. Return the change of the disk at which the power failed."""
        changes = itertools.count(1)
        places: list[str] = []

        def cut(operation: str, path: str) -> None:
            if next(changes) == change:
                places.append(f"{operation} {path.removeprefix(DIRECTORY)}")
                raise PowerCut

        self.disk.before = cut
        with suppress(PowerCut):
            log.append([entry(index)])
        return places[0] if places else None


def entry(index: int, term: int = 1) -> Record:
    return batch(index, term=term, size=ENTRY_BYTES)


def indexes(word: str) -> range:
    """Return the indexes that `3` or `3-7` means."""
    first, _, last = word.partition("-")
    return range(int(first), int(last or first) + 1)


def entries_text(found: Sequence[tuple[int, int, int]]) -> str:
    """Tell (term, first, last) of batches as runs of equal terms."""
    runs = []
    for term, batches in itertools.groupby(found, lambda span: span[0]):
        each = list(batches)
        first, last = each[0][1], each[-1][2]
        runs.append(f"{first}{f' to {last}' if last > first else ''} of term {term}")
    return ", ".join(runs) or "none"
