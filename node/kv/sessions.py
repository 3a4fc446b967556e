"""Sessions: every replica applies each operation of a client at most once.

Theory of operation (thesis §6.3). A client numbers its operations. The session keeps the outcome of
each number from its `floor` on. If a number arrives a second time, the kept outcome is the answer.
The floor is the highest `acked_below` so far: the client has all answers below it and will not ask
for them again. An operation below the floor can only be a delayed copy. It is answered with STALE
and never applied.

Nearly all outcomes are OK, and their numbers and revisions both grow by one. Such a run is stored
as three numbers. A run always begins above all numbers that were kept before (`Session.newest`), so
all its numbers are new. The way of storing never matters for an answer, for what is evicted, or for
`answers`.

All limits depend only on committed entries, so all replicas evict the same things:

* If a session has more than REPLIES_PER_SESSION_MAX replies, its floor rises above the lowest
  eighth of them. This never happens to a client that limits the range of its unanswered numbers.
* If a session has more than REPLY_DETAILS_BYTES_MAX of details, it forgets the oldest answers that
  have a detail. Such a number is answered with STALE and is never applied again. (A higher floor
  would also refuse lower numbers that have not arrived yet.)
* If there are more than SESSIONS_MAX sessions, or REPLIES_BYTES_MAX of replies, the least recently
  used session is evicted. Its client gets SESSION_EXPIRED. Nothing is applied twice.

A client closes its session when it ends. Then nothing is kept for it, and no later operation of the
session is applied.

A client with one write saves the commit that opens a session, and sends a *single write*. It has a random id and the
client's clock, and the table keeps the outcomes of the SINGLE_WRITES_MAX with the latest clocks. Once it is full, it
refuses an unknown write unless its clock is later than one that is kept. So a copy of a forgotten write is always
refused (Liskov, Shrira and Wroclawski, "Efficient at-most-once messages based on synchronized clocks", 1991). A clock
that was set back causes refusals. The client then opens a session, unless an earlier attempt is unanswered: then the
outcome is unknown.

A session stores each outcome either in a run or on its own, in `_singles`. That name is unrelated to single writes.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import attrgetter
from typing import Final

import msgspec

from node.kv.commands import SINGLE_ID_MIN
from node.kv.outcomes import Outcome
from node.kv.records import SavedSession
from node.limits import (
    REPLIES_BYTES_MAX,
    REPLIES_PER_SESSION_MAX,
    REPLY_BYTES,
    REPLY_DETAILS_BYTES_MAX,
    SESSIONS_MAX,
    SINGLE_WRITES_MAX,
)

_OK: Final = 0
_STALE: Final = 4


class _Run(msgspec.Struct, gc=False):
    """OK outcomes of the numbers `first` to `end` - 1. Their revisions start at `revision`."""

    first: int
    end: int
    revision: int


_first_of: Final = attrgetter("first")


class Session:
    """The kept outcomes of one client, from sequence number `floor` on."""

    __slots__ = ("_runs", "_singles", "details", "floor", "kept", "newest", "used")

    def __init__(self) -> None:
        self.floor = 1
        """The lowest sequence number that is still answered. The outcomes below it are dropped."""
        self.used = 0
        """Orders the sessions by their last use."""
        self.newest = 0
        """The highest number that was ever kept."""
        self.kept = 0
        """Number of kept outcomes."""
        self.details = 0
        """Size of their details in bytes."""
        self._singles: dict[int, Outcome] = {}
        """The outcomes that are not part of a run, by sequence number."""
        self._runs: list[_Run] = []
        """Stretches of consecutive OK outcomes, in order. They do not overlap each other or `_singles`."""

    @property
    def size(self) -> int:
        """Approximate memory of the kept outcomes in bytes."""
        return REPLY_BYTES * self.kept + self.details

    def known(self, seq: int) -> Outcome | None:
        """Return the kept outcome of a sequence number; None if there is none."""
        if seq > self.newest:
            return None
        found = self._singles.get(seq)
        if found is None and self._runs:
            # Find the last run that begins at or before `seq`. `place` is -1 if there is none.
            place = bisect_right(self._runs, seq, key=_first_of) - 1
            run = self._runs[place]
            if place >= 0 and seq < run.end:
                return Outcome(_OK, run.revision + seq - run.first)
        return found

    def keep(self, seq: int, outcome: Outcome) -> None:
        """Keep the outcome of a sequence number that was just applied, so that a retry gets the same answer."""
        assert seq >= self.floor, "a number below the floor is never applied"
        assert seq not in self._singles, "each number is applied once"
        self._singles[seq] = outcome
        self.newest = max(self.newest, seq)
        self.kept += 1
        self.details += len(outcome.detail)

    def keep_run(self, first: int, count: int, revision: int) -> None:
        """Keep OK outcomes for `count` sequence numbers from `first` on. Their revisions count up from `revision`."""
        assert first > self.newest, "each number is applied once"
        assert first >= self.floor, "a number below the floor is never applied"
        last = self._runs[-1] if self._runs else None
        if (
            last is not None
            and last.end == first
            and revision - last.revision == first - last.first
        ):
            last.end += count  # both the sequence numbers and the revisions continue the last run
        else:
            self._runs.append(_Run(first, first + count, revision))
        self.newest = first + count - 1
        self.kept += count

    def forget_details(self, bytes_max: int) -> None:
        """Replace outcomes that have a detail by STALE, lowest number first, until the details fit into `bytes_max`."""
        for seq in sorted(self._singles):
            if self.details <= bytes_max:
                return
            outcome = self._singles[seq]
            if outcome.detail:
                self.details -= len(outcome.detail)
                self._singles[seq] = Outcome(_STALE, outcome.revision)

    def raise_floor(self, floor: int) -> int:
        """Drop the outcomes below `floor`. Return by how much `size` has shrunk."""
        assert floor >= self.floor, "a lower floor would let an old operation be applied again"
        dropped = 0
        dropped_detail_bytes = 0

        singles = self._singles
        # Visit the kept numbers or the numbers between the two floors, whichever are fewer.
        numbers = list(singles) if floor - self.floor > len(singles) else range(self.floor, floor)
        for seq in numbers:
            if seq < floor and seq in singles:
                dropped += 1
                dropped_detail_bytes += len(singles.pop(seq).detail)

        runs = self._runs
        whole_runs = 0
        for run in runs:
            if run.end > floor:
                break
            dropped += run.end - run.first
            whole_runs += 1
        del runs[:whole_runs]
        if runs and runs[0].first < floor:  # the new floor is inside this run
            run = runs[0]
            below_floor = floor - run.first
            dropped += below_floor
            runs[0] = _Run(floor, run.end, run.revision + below_floor)

        self.floor = floor
        self.kept -= dropped
        self.details -= dropped_detail_bytes
        assert self.kept >= len(singles), "`kept` counts the singles and the runs"
        return REPLY_BYTES * dropped + dropped_detail_bytes

    def saved(self, number: int) -> SavedSession:
        """Return this session as a record for the engine. `number` is the session's id."""
        runs = [(run.first, run.end, run.revision) for run in self._runs]
        singles = [
            (seq, outcome.code, outcome.revision, outcome.detail)
            for seq, outcome in self._singles.items()
        ]
        return SavedSession(number, self.used, self.floor, self.newest, runs, singles)

    def numbers(self) -> list[int]:
        """Return the numbers with a kept outcome, in order."""
        return sorted(chain(self._singles, *(range(run.first, run.end) for run in self._runs)))


class SessionBounds:
    """The limits of a table. Tests use small ones."""

    __slots__ = ("details_per_session", "replies_bytes", "replies_per_session", "sessions")

    def __init__(
        self,
        sessions: int = SESSIONS_MAX,
        replies_per_session: int = REPLIES_PER_SESSION_MAX,
        details_per_session: int = REPLY_DETAILS_BYTES_MAX,
        replies_bytes: int = REPLIES_BYTES_MAX,
    ) -> None:
        assert sessions > 0
        assert replies_per_session > 0
        # One full session must fit into the whole table, or it could evict itself.
        assert REPLY_BYTES * replies_per_session + details_per_session <= replies_bytes
        self.sessions = sessions
        self.replies_per_session = replies_per_session
        self.details_per_session = details_per_session
        self.replies_bytes = replies_bytes


class SessionTable:
    """All sessions of one group, the least recently used first."""

    __slots__ = ("_bounds", "_changed", "_saved", "_sessions", "_single_clocks", "size")

    def __init__(self, bounds: SessionBounds | None = None) -> None:
        self._bounds = SessionBounds() if bounds is None else bounds
        self._sessions: OrderedDict[int, Session] = OrderedDict()
        self._single_clocks: dict[int, int] = {}
        """The client's clock of each single write, by the write's id.

        Such a write is also stored in `_sessions`, but does not count towards the limits for sessions.
        """
        self._saved: set[int] = set()
        """The ids of the sessions that have a record in the storage engine."""
        self._changed: set[int] = set()
        """The sessions whose record must be written or removed."""
        self.size = 0
        """Approximate memory of all kept outcomes in bytes."""

    def __len__(self) -> int:
        return len(self._sessions) - len(self._single_clocks)

    def __contains__(self, session_id: int) -> bool:
        return session_id in self._sessions

    @property
    def detail_bytes(self) -> int:
        """Size of the details of all kept outcomes."""
        return sum(session.details for session in self._sessions.values())

    def open(self, session_id: int) -> None:
        """Open a session with an unused id. If there are then too many, evict the least recently used one."""
        assert session_id not in self._sessions, "two clients must not share a session"
        self._sessions[session_id] = Session()
        self._changed.add(session_id)
        if len(self) > self._bounds.sessions:
            self._evict()

    def single(self, write_id: int, clock: int) -> Session | None:
        """Find or create the `Session` that keeps the outcome of one single write.

        If the table of single writes is full, the one with the earliest clock is evicted. Return None if the write must
        be refused: it may be a copy of an evicted write, or its id is known with another clock.
        """
        clocks = self._single_clocks
        if write_id in clocks:
            return self._sessions[write_id] if clocks[write_id] == clock else None
        if len(clocks) >= SINGLE_WRITES_MAX:
            earliest_clock, earliest_id = min(zip(clocks.values(), clocks, strict=True))
            if clock <= earliest_clock:  # it may be a copy of a write that was evicted
                return None
            self.close(earliest_id)
        session = Session()
        # The clock serves as the write's sequence number. As the floor, it is also saved with the session.
        session.floor = clock
        self._sessions[write_id] = session
        clocks[write_id] = clock
        self._changed.add(write_id)
        return session

    def close(self, session_id: int) -> None:
        """Remove an existing session or single write. If it has a stored record, `take_changes` will delete it."""
        session = self._sessions.pop(session_id)
        single_write_clock = self._single_clocks.pop(session_id, 0)
        if not single_write_clock:  # `size` does not count single writes
            self.size -= session.size
        assert not self.size or len(self), "`size` is the sum over all sessions"
        # A stored record must be deleted. A session that was never stored needs no write at all.
        if session_id in self._saved:
            self._changed.add(session_id)
        else:
            self._changed.discard(session_id)

    def touch(self, session_id: int) -> Session | None:
        """Return a session and mark it as the most recently used one; None if it does not exist."""
        # Ids from SINGLE_ID_MIN on belong to single writes, which must not be used as sessions.
        session = self._sessions.get(session_id) if session_id < SINGLE_ID_MIN else None
        if session is not None:
            self._sessions.move_to_end(session_id)
            self._changed.add(session_id)
        return session

    def record(self, session: Session, seq: int, outcome: Outcome) -> None:
        """Keep the outcome of a new sequence number, and enforce the limits.

        A session over its own limits loses its oldest outcomes or details. If the whole table is too large, the least
        recently used sessions are evicted.
        """
        session.keep(seq, outcome)
        self.size += REPLY_BYTES + len(outcome.detail)
        bounds = self._bounds
        # Over a limit of the session, drop an eighth at a time, so that sorting its numbers is rare.
        if session.kept > bounds.replies_per_session:
            last_dropped = session.numbers()[session.kept // 8]
            self.acknowledge(session, last_dropped + 1)
        if session.details > bounds.details_per_session:
            # Take the details out of the table's size, and add what is left of them afterwards.
            self.size -= session.details
            session.forget_details(bounds.details_per_session * 7 // 8)
            self.size += session.details
        while self.size > bounds.replies_bytes:
            self._evict()

    def room(self, session: Session) -> int:
        """Return how many more outcomes fit before something must be evicted."""
        bounds = self._bounds
        in_session = bounds.replies_per_session - session.kept
        return min(in_session, (bounds.replies_bytes - self.size) // REPLY_BYTES)

    def record_run(self, session: Session, first: int, count: int, revision: int) -> None:
        """Keep `count` outcomes, all OK, the first at `revision`. The caller has checked `room`.

        The numbers from `first` on are above `Session.newest` and not below the floor.
        """
        session.keep_run(first, count, revision)
        self.size += REPLY_BYTES * count
        assert self.size <= self._bounds.replies_bytes, "a run never evicts"

    def acknowledge(self, session: Session, floor: int) -> None:
        """Raise the floor of a session, because the client has all answers below it."""
        self.size -= session.raise_floor(floor)

    def _evict(self) -> None:
        """Close the least recently used session. Single writes have their own limit, so they stay."""
        self.close(next(number for number in self._sessions if number < SINGLE_ID_MIN))

    def take_changes(self) -> Iterator[tuple[int, SavedSession | None]]:
        """Yield the id and the record of each session that has changed since the last call. None: it was closed."""
        changed = self._changed
        self._changed = set()
        # Each use moves a session to the end, so the changed ones are the last. Their `used` continues
        # from the newest unchanged session, which lets `load` restore the order.
        recent = []
        used = 0
        for session_id, session in reversed(self._sessions.items()):
            if session_id not in changed:
                used = session.used
                break
            recent.append((session_id, session))
        for session_id, session in reversed(recent):
            used += 1
            session.used = used
            changed.remove(session_id)
            self._saved.add(session_id)
            yield session_id, session.saved(session_id)
        closed = changed  # what is left is no longer in the table
        self._saved -= closed
        for session_id in sorted(closed):
            yield session_id, None

    def load(self, records: Iterable[SavedSession]) -> None:
        """Fill an empty table with the records from `take_changes`."""
        assert not self._sessions
        for saved in sorted(records, key=attrgetter("used")):
            session = Session()
            self._sessions[saved.id] = session
            for first, end, revision in saved.runs:
                session.keep_run(first, end - first, revision)
            for seq, code, revision, detail in saved.singles:
                session.keep(seq, Outcome(code, revision, detail))
            session.used = saved.used
            session.floor = saved.floor
            session.newest = saved.newest
            self._saved.add(saved.id)
            if saved.id >= SINGLE_ID_MIN:
                # A single write stores its clock as its floor.
                self._single_clocks[saved.id] = saved.floor
            else:
                self.size += session.size

    def answers(self) -> Iterator[object]:
        """Yield what each session would answer. Two tables are equal exactly if this is equal."""
        for number, session in self._sessions.items():
            yield number, session.floor, [(seq, session.known(seq)) for seq in session.numbers()]
