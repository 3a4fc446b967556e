"""The errors of a log. Every text says what is wrong, where, and what to do next."""

import errno
from typing import Final

_NO_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})


def position_text(position: int) -> str:
    """Format a position (`segment << 32 | offset`) as readable text."""
    return f"segment {position >> 32:08d}.wal, byte {position & 0xFFFF_FFFF}"


def is_no_space(error: OSError) -> bool:
    """Tell whether an operation failed for lack of space, which may return."""
    return error.errno in _NO_SPACE


def what_to_check(error: OSError) -> str:
    """Return the likely cause of a failed operation on a file, for "check …" in a message."""
    return "the limit of open files" if error.errno in (errno.EMFILE, errno.ENFILE) else "the disk"


class WalError(Exception):
    """Base of all errors that this package raises intentionally."""


class FrameError(WalError):
    """Bytes that are not a valid frame or record header. Recovery decides what that means.

    `stored` and `computed` are the two CRCs if they differ, else None.
    """

    def __init__(self, reason: str, stored: int | None = None, computed: int | None = None):
        """Describe the problem with `reason`. If both CRCs are given, append them to the message."""
        self.stored = stored
        self.computed = computed
        if stored is not None and computed is not None:
            reason = f"{reason} (stored {stored:08x}, computed {computed:08x})"
        super().__init__(reason)


class LockedError(WalError):
    """Another process has the directory open."""


class CorruptLogError(WalError):
    """Durable data is damaged or missing. Nothing was changed.

    `position` is that of the first invalid frame (0: not in a segment). `evidence` is the position of
    the frame or segment that proves that durable data was there. `cause` is the frame's own error, if
    there was a frame.
    """

    def __init__(
        self,
        directory: str,
        position: int,
        reason: str,
        *,
        evidence: int | None = None,
        cause: FrameError | None = None,
    ):
        """Describe the damage at `position` in `directory`."""
        self.directory = directory
        self.position = position
        self.reason = reason
        self.evidence = evidence
        self.cause = cause
        place = f"{position_text(position)}: " if position else ""
        proof = "" if evidence is None else f"; proved durable by {position_text(evidence)}"
        super().__init__(
            f'{directory}: {place}{reason}{proof}; the log was not changed; run "raftdeck wal'
            f' verify {directory}"'
        )


class LostLogError(CorruptLogError):
    """The log ends before the position that its owner knows to be durable. Nothing was changed."""

    def __init__(self, directory: str, reason: str = "the log is gone"):
        """Describe the loss in `directory`. `reason` says what is missing."""
        super().__init__(directory, 0, reason)
        # Drop the parent's advice to run "wal verify". The program that owns the log adds its own advice.
        self.args = (f"{directory}: {reason}",)


class TornTailError(WalError):
    """A strict recovery found a torn tail. Nothing was changed. `position` is where the log ends."""

    def __init__(self, directory: str, position: int, size: int, reason: str):
        """Describe a tail of `size` bytes after `position`."""
        self.directory = directory
        self.position = position
        super().__init__(
            f"{directory}: {position_text(position)}: torn tail of {size} bytes ({reason});"
            " strict recovery refuses it, and the log was not changed. Nothing proves that the"
            ' tail was acknowledged: inspect it with "raftdeck wal verify", then start with'
            " --recovery default, which truncates it"
        )


class OtherFormatError(WalError):
    """The log has a format that this version does not read: a newer or an older one."""


class IdentityMismatchError(WalError):
    """The log belongs to another cluster or node."""


class PoisonedLogError(WalError):
    """A write or sync failed, and nothing that was in flight is acknowledged.

    Nothing is repeated: after a failed fsync the kernel may have dropped the pages and marked them as
    clean (fsyncgate).
    """


class ClosedLogError(WalError):
    """The log was closed. The next start may or may not find records that were still queued."""


class ReleasedError(WalError):
    """The record was released or trimmed. Its segment may be deleted or reused."""


class DiskFullError(WalError):
    """There is no space for the log. Nothing was written, unless the text says otherwise."""


class RecordTooLargeError(WalError):
    """A record that is too large for every segment."""
