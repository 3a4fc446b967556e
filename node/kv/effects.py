"""Which applied entries have changed nothing, and why. A log has the request, and only the state machine knows its outcome."""

from array import array
from bisect import bisect_left
from enum import StrEnum
from typing import Final

import msgspec

from node.kv.commands import Command, Opcode, OutcomeCode
from node.kv.model import Access, Step, TimeToLive, Txn, unpack_write
from node.kv.outcomes import Outcome

ENTRIES_MAX: Final = 8_192
"""Of one group, at 9 bytes each. Then the older half is forgotten."""


class Effect(StrEnum):
    """What an applied entry did. All but the first say why it changed nothing."""

    APPLIED = "applied"
    RETRY = "retry"
    REFUSED = "refused"
    ABSENT = "no such key"
    CONFLICT = "condition not met"
    OUTDATED = "outdated"
    EXPIRED = "session expired"
    UNDECODABLE = "not decodable"
    NO_WRITE = "nothing to write"


_EFFECTS: Final = tuple(Effect)
_BY_CODE: Final[dict[int, Effect]] = {
    OutcomeCode.ABSENT: Effect.ABSENT,
    OutcomeCode.CONFLICT: Effect.CONFLICT,
    OutcomeCode.SESSION_EXPIRED: Effect.EXPIRED,
    OutcomeCode.STALE: Effect.OUTDATED,
    OutcomeCode.BAD_OPERATION: Effect.UNDECODABLE,
    OutcomeCode.BATCH_ABORTED: Effect.CONFLICT,
}


class _Result(msgspec.Struct):
    """The fields of a `StoreResult` that matter here."""

    refused: str | None = None
    succeeded: bool = False


def effect_at_same_revision(command: Command | None, outcome: Outcome) -> Effect:
    """Return the effect of an entry that did not raise the revision and was not a retry.

    Usually the effect says why no key changed. It can still be APPLIED, because sessions and leases change without a
    new revision. `command` is None if the entry could not be decoded.
    """
    if command is None or outcome.code != OutcomeCode.OK:
        return _BY_CODE[outcome.code]
    opcode, _, _, _, _, _, value, _ = command
    if opcode == Opcode.BATCH:
        # An atomic batch that succeeded without a new revision has only deleted keys that did not exist.
        return Effect.NO_WRITE
    if opcode != Opcode.REQUEST:
        return Effect.APPLIED
    result = msgspec.msgpack.decode(outcome.detail, type=_Result) if outcome.detail else _Result()
    if result.refused:
        return Effect.REFUSED
    request = unpack_write(bytes(value))
    if isinstance(request, Txn | Access) and not result.succeeded:
        return Effect.CONFLICT
    # A `Step` (get, put, delete or transaction) that kept the revision has only read, or found nothing to delete.
    return Effect.NO_WRITE if isinstance(request, Step | TimeToLive) else Effect.APPLIED


class Effects:
    """The effects of the entries in `known`, which a state machine has applied itself."""

    __slots__ = ("_codes", "_indexes", "known")

    def __init__(self) -> None:
        self.known = range(0)
        """The log indexes for which `of` can tell the effect."""
        self._indexes = array("Q")
        """The log indexes of the entries whose effect is not APPLIED, ascending."""
        self._codes = array("B")
        """The effect of each of these entries, as a position in `_EFFECTS`."""

    def note(self, index: int, effect: Effect) -> None:
        """Remember the effect of the newest entry. `APPLIED` is not stored, because it is the default in `known`."""
        if effect is not Effect.APPLIED:
            self._indexes.append(index)
            self._codes.append(_EFFECTS.index(effect))

    def has_noted(self, index: int) -> bool:
        """Tell whether `index` is the entry that `note` has stored last."""
        return bool(self._indexes) and self._indexes[-1] == index

    def cover(self, first: int, last: int) -> None:
        """Add an applied batch, from index `first` to `last`, to the range `known`. Call `note` for its entries first.

        If the batch does not follow `known` directly, the range starts again at `first`. If more than ENTRIES_MAX
        effects are stored, the older ones are dropped and the range shrinks to match.
        """
        start = self.known.start if self.known.stop == first else first
        if len(self._indexes) > ENTRIES_MAX:
            # Keep only the newest ENTRIES_MAX / 2, so that this deletion is rare.
            del self._indexes[: -ENTRIES_MAX // 2]
            del self._codes[: -ENTRIES_MAX // 2]
            start = max(start, self._indexes[0])
        self.known = range(start, last + 1)

    def of(self, index: int) -> Effect | None:
        """Return the effect of an entry; None if it is not known."""
        if index not in self.known:
            return None
        place = bisect_left(self._indexes, index)
        is_noted = place < len(self._indexes) and self._indexes[place] == index
        return _EFFECTS[self._codes[place]] if is_noted else Effect.APPLIED

    def packed(self) -> tuple[int, int, bytes, bytes]:
        """Serialize the effects for another process. The arrays keep this machine's byte order."""
        return self.known.start, self.known.stop, self._indexes.tobytes(), self._codes.tobytes()

    @classmethod
    def unpacked(cls, start: int, stop: int, indexes: bytes, codes: bytes) -> Effects:
        """Rebuild the effects from the result of `packed`."""
        effects = cls()
        effects.known = range(start, stop)
        effects._indexes.frombytes(indexes)
        effects._codes.frombytes(codes)
        return effects
