"""Completes the operations of one pipeline, with the results in a reply or with an error. Without I/O.

A *bulk* is many operations that were submitted in one call, and a `BulkPart` is those of them that travel together.
`Outcomes.run` is a compact form of a reply's outcomes, which is set only if all of them are OK.
"""

from collections.abc import Sequence
from typing import Any, Final

from cluster.client.bulk import BulkPart, GetResults
from cluster.client.request import Flight, Pending, Waiting, WriteFlight, decode_result
from cluster.client.shared import Shared
from cluster.client.types import ClientError, Completion, DefiniteError, IndefiniteError, Result
from node.kv.commands import OutcomeCode
from node.kv.outcomes import Outcomes
from node.raft.types import GroupId

MISMATCH: Final = "the answer does not match the request"
_RESULT_CODES: Final = frozenset(
    (OutcomeCode.OK, OutcomeCode.ABSENT, OutcomeCode.CONFLICT, OutcomeCode.BATCH_ABORTED)
)
"""The caller gets an outcome with one of these codes as a result. Any other code is an error."""


class Results:
    """Turns the ends of one group's operations into `Shared.completions`."""

    __slots__ = ("_group", "_shared")

    def __init__(self, shared: Shared[Any], group: GroupId) -> None:
        self._shared = shared
        self._group = group

    def complete_writes(self, flight: WriteFlight, outcomes: Outcomes) -> list[Waiting]:
        """Complete each write of an answered request with its outcome or an error.

        Return the writes that were rejected because the session had expired. The caller sends them again in a new
        one.
        """
        shared = self._shared
        rejected: list[Waiting] = []
        # Both can be indexed by a write's position in the request, but the compact form is faster.
        by_position = outcomes.run or outcomes
        end = 0
        for waiting in flight.operations:
            # `waiting` is one write or several of a bulk. Its outcomes are those from `start` to `end`.
            start = end
            end += waiting.count
            # An expired write has already failed with a timeout.
            if waiting.is_expired:
                continue
            if type(waiting) is BulkPart:
                rejected += self._complete_bulk_writes(waiting, outcomes[start:end], flight)
                continue
            outcome = by_position[start]
            if outcome.code in _RESULT_CODES:
                # This is `_release`, inlined because it runs for every write.
                shared.pending -= 1
                shared.pending_bytes -= waiting.size
                shared.completions.append(Completion(waiting.ticket, outcome))
            elif _may_use_new_session(outcome.code, flight):
                rejected.append(waiting)
            else:
                self.fail(waiting, _error_of(outcome.code))
        return rejected

    def _complete_bulk_writes(
        self, part: BulkPart, outcomes: Outcomes, flight: WriteFlight
    ) -> list[BulkPart]:
        """Complete the writes of a bulk part with their outcomes or errors.

        Return those that must be sent again because the session had expired, as a list of at most one new part.
        """
        if outcomes.run is not None:
            # All writes have succeeded.
            self._complete_part(part, outcomes)
            return []
        result_places: list[int] = []
        results = Outcomes()
        rejected_places: list[int] = []
        for place, outcome in zip(part.places, outcomes, strict=True):
            if outcome.code in _RESULT_CODES:
                result_places.append(place)
                results.add(outcome)
            elif _may_use_new_session(outcome.code, flight):
                rejected_places.append(place)
            else:
                self.fail(BulkPart(part.bulk, [place]), _error_of(outcome.code))
        if result_places:
            self._complete_part(BulkPart(part.bulk, result_places), results)
        return [BulkPart(part.bulk, rejected_places)] if rejected_places else []

    def complete_reads(self, flight: Flight, results: Sequence[list[object]]) -> list[Waiting]:
        """Give each read of an answered request its result. Return the reads for which the reply had no room."""
        asked_count = sum(waiting.count for waiting in flight.operations)
        # A valid reply answers at least the first read, and no more reads than were asked.
        if not 0 < len(results) <= asked_count:
            for waiting in flight.live():
                self.fail(waiting, DefiniteError(MISMATCH))
            return []
        unanswered: list[Waiting] = []
        start = 0
        for waiting in flight.operations:
            own_results = results[start : start + waiting.count]
            start += waiting.count
            if waiting.is_expired:
                continue
            if not own_results:
                unanswered.append(waiting)
            elif type(waiting) is BulkPart and len(own_results) < waiting.count:
                # The reply ends in the middle of this part, so only its first reads are answered.
                answered, rest = waiting.cut(len(own_results))
                self._complete_read(answered, own_results)
                unanswered.append(rest)
            else:
                self._complete_read(waiting, own_results)
        return unanswered

    def _complete_read(self, read: Waiting, results: Sequence[list[object]]) -> None:
        """Decode the results of a read or of a part of a bulk. The read fails if they do not fit its query."""
        try:
            if isinstance(read, BulkPart):
                self._complete_part(read, GetResults(results))
            else:
                self._complete_single(read, decode_result(read.subject, results[0]), None)
        except ValueError as error:
            self.fail(read, DefiniteError(f"a malformed answer: {error}"))

    def fail(self, waiting: Waiting, error: ClientError) -> None:
        """End an operation, or all operations in a part of a bulk, with an error."""
        if isinstance(waiting, BulkPart):
            self._release(waiting, waiting.bulk.failed(waiting.places, error))
        else:
            self._complete_single(waiting, None, error)

    def _complete_part(self, part: BulkPart, results: Outcomes | GetResults) -> None:
        """End the operations in a part of a bulk with their results."""
        self._release(part, part.bulk.succeeded(part.places, results))

    def _complete_single(
        self, pending: Pending, result: Result | None, error: ClientError | None
    ) -> None:
        """End an operation outside a bulk. A range over all groups also waits for the other groups."""
        if pending.gather is None:
            self._release(pending, Completion(pending.ticket, result, error))
        else:
            self._release(pending, pending.gather.add(self._group, result, error))

    def _release(self, waiting: Waiting, completion: Completion | None) -> None:
        """Stop counting the operations of `waiting` as pending, and queue the completion of their call.

        `completion` is None if there is nothing to report, as when other parts of the same call are still
        unfinished.
        """
        shared = self._shared
        shared.pending -= waiting.count
        shared.pending_bytes -= waiting.size
        if completion is not None:
            shared.completions.append(completion)


def _may_use_new_session(code: int, flight: WriteFlight) -> bool:
    """Tell whether a write met an expired session, and certainly was not applied.

    If the request is in doubt, an earlier attempt may have been applied before the session expired. A new
    session knows nothing of that attempt, so it would apply the write a second time.
    """
    return code == OutcomeCode.SESSION_EXPIRED and not flight.in_doubt


def _error_of(code: int) -> ClientError:
    """Return the error for an outcome code that is not a result."""
    if code == OutcomeCode.BAD_OPERATION:
        return DefiniteError("the node cannot read this operation")
    # Any other code, such as an expired session, leaves open whether an earlier attempt was applied.
    name = OutcomeCode(code).name if code in list(OutcomeCode) else code
    text = f"answered {name} after an earlier attempt that may have been applied"
    return IndefiniteError(text)
