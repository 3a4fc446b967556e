"""Why a change counts as stored although no sync has covered it. A missing sync for such a change is not found."""

from enum import Enum
from typing import NamedTuple, override


class Untested(Enum):
    """Each value is a sentence for the user, with a place for the path of the first such change."""

    MOVED_IN = "{} came from outside the directory, so it was not tested; create the temporary file beside it"
    MOVED_OUT = "{} was moved out of the directory, so that and all earlier changes of names were not tested"
    LINKED = "{} has a hard link outside the directory, so its data was not tested; use a copy"
    MAPPED = "{} is mapped with mmap, and stores into a mapping were not tested"
    OPAQUE = "{} was changed by splice or a rare mode of fallocate, so its data was not tested"
    UNREADABLE = "{} could not be read before a change, so its data was not tested"
    NOT_KEPT = "{} could not be kept when it was removed, so that and all earlier changes of names were not tested"
    TOO_LARGE = "one change of {} was too large to undo, so it was not tested; use a smaller file"
    TOO_MUCH = (
        "so much was unsynced at a change of {} that the oldest part was not tested; use less data"
    )


class Gap(NamedTuple):
    """A reason, and the path of the first change that it applies to."""

    why: Untested
    path: str

    @override
    def __str__(self) -> str:
        return self.why.value.format(self.path)
