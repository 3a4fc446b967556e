"""Records of messages for the sources: the newest from the supervisor, older ones from a recording.

A family is a class of routine messages, such as heartbeats. A gap is a record that stands for dropped ones, and has
a negative sequence number. A held message is one that a fault keeps from being delivered.
"""

import threading
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError
from cluster.emulator.recording.reader import Recording
from cluster.emulator.status.messages import GAP, MessageRecord, merged
from cluster.emulator.supervisor.control import MessageFeed

FAMILY_MAX: Final = 1_000
"""Records that are kept of each family, so that heartbeats never displace votes. The page folds all of them
five times a second, which takes a few ms. The groups that it does not show share a second such limit."""
POLL_S: Final = 0.2
IDLE_S: Final = 1.5
"""If nobody has asked for this long, the page is closed, and the nodes may stop recording appends."""
AHEAD_MS: Final = 2_000
FIRST_BACK_MS: Final = 2_000
ENOUGH: Final = 3_000
"""A recording is read further back until there are this many records."""
_LEFT_OUT: Final = -100
"""The records that stand for left-out ones count down from here."""


def newest(records: Sequence[MessageRecord], group: int = 0) -> list[MessageRecord]:
    """Trim the records to the newest `FAMILY_MAX` of each family, but keep all held messages.

    The shown Raft `group` has its own limit, and a gap marks where its records were dropped. All other groups share a
    second limit, without a gap.
    """
    counts: Counter[tuple[str, bool]] = Counter()
    kept: list[MessageRecord] = []
    for record in reversed(records):
        is_shown = record.group in (None, group)
        counts[record.family, is_shown] += 1
        count = counts[record.family, is_shown]
        if count <= FAMILY_MAX or record.fate == "held":
            kept.append(record)
        elif count == FAMILY_MAX + 1 and is_shown:
            words = f"older {record.family or 'messages'} are left out; go back in time for them"
            # Each gap needs a negative sequence number of its own.
            number = _LEFT_OUT - sum(seen > FAMILY_MAX for seen in counts.values())
            kept.append(
                MessageRecord(
                    sequence=number,
                    at_us=record.at_us,
                    kind=GAP,
                    sender="",
                    summary=words,
                    fields={"family": record.family},
                )
            )
    return kept[::-1]


class LiveMessages:
    """The newest records of a running cluster. A thread fetches them as long as `take` is called."""

    def __init__(self, run_dir: Path) -> None:
        self._run_dir = run_dir
        self._records: dict[int, Sequence[MessageRecord]] = {}
        """By the pid of their supervisor. It has one entry at most."""
        self._asked_at = 0.0
        """The monotonic time of the last `take`."""
        self._wanted = 0, 0
        """The supervisor's pid, and the group on the page. If either changes, all records are fetched again."""
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._work, name="messages", daemon=True)

    def take(self, supervisor_pid: int, group: int = 0) -> Sequence[MessageRecord]:
        """Return the records fetched so far from this supervisor, oldest first, and keep the thread fetching.

        `group` is the Raft group on the screen. The result is the same object until the records change.
        """
        self._asked_at = time.monotonic()
        self._wanted = (supervisor_pid, group)
        if self._thread.ident is None:
            self._thread.start()
        return self._records.get(supervisor_pid, ())

    def close(self) -> None:
        """Let the thread end. It is not awaited, because the supervisor may hang."""
        self._stopping.set()

    def _work(self) -> None:
        """Fetch the supervisor's messages until `close`, and reconnect after an error."""
        while not self._stopping.is_set():
            try:
                self._follow()
            except CommandError:  # not reported here: `LiveSource.problem` does that
                self._stopping.wait(IDLE_S)

    def _follow(self) -> None:
        """Poll for new records while the page is open. Return when the supervisor or the shown group changes."""
        feed = MessageFeed(self._run_dir)
        supervisor_pid, group = wanted = self._wanted
        kept: list[MessageRecord] = []
        try:
            while not self._stopping.is_set() and wanted == self._wanted:
                is_wanted = time.monotonic() - self._asked_at < IDLE_S
                if is_wanted and (new := feed.take(watch=True)):
                    kept = merged(kept, new)
                    shown = newest(kept, group=group)
                    self._records = {supervisor_pid: shown}
                    kept = _with_one_more(kept, shown)
                self._stopping.wait(POLL_S)
        finally:
            feed.close()


def _with_one_more(
    records: Sequence[MessageRecord], shown: Sequence[MessageRecord]
) -> list[MessageRecord]:
    """Return the `records` to keep for the next poll: the shown ones, and the first dropped one at each gap.

    Without that extra record, the next call of `newest` would find no family over its limit, and lose the gap.
    """
    shown_sequences = {record.sequence for record in shown}
    gap_times_us = {record.at_us for record in shown if record.sequence < 0}
    return [
        record
        for record in records
        if record.sequence in shown_sequences or record.at_us in gap_times_us
    ]


class RecordedMessages:
    """The records of a recording before a moment. It reads again only if the moment moves far."""

    def __init__(self) -> None:
        self._window = range(0)
        """The times, in Unix ms, for which `_records` can be returned without another read."""
        self._records: Sequence[MessageRecord] = ()

    def before(self, recording: Recording, unix_ms: int) -> Sequence[MessageRecord]:
        """Return the recorded messages before a time, and those of the next `AHEAD_MS`, which playback needs soon."""
        span = recording.span()
        if span is None or unix_ms in self._window:
            return self._records
        back_ms = FIRST_BACK_MS
        end_ms = unix_ms + AHEAD_MS
        found = recording.messages(unix_ms - back_ms, end_ms)
        # Double the range into the past until it has enough records, or covers the start of the recording.
        while len(found) < ENOUGH and unix_ms - back_ms > span[0] - FIRST_BACK_MS:
            found = merged(recording.messages(unix_ms - 2 * back_ms, unix_ms - back_ms), found)
            back_ms *= 2
        self._window = range(unix_ms, min(end_ms, span[1] + 1))
        self._records = found
        return found
