"""Why a request to the distributed log has failed."""

from enum import StrEnum


class Problem(StrEnum):
    """After the first two, the request may have had its effect. After the others it has not."""

    SILENT = "no answer"
    DEPOSED = "the sequencer has lost its epoch"
    UNREACHABLE = "not reachable"
    NOT_SEQUENCER = "not the sequencer"
    NOT_READY = "the partition has no open epoch"
    NO_QUORUM = "too few storage nodes are up for a write quorum"
    BUSY = "too many records or replies are waiting"
    DISK_FULL = "the disk is full; trim or remove a log, or free some space"
    SEALED = "the epoch is sealed"
    CLOSED = "the partition was split or merged"
    REMOVED = "the log was removed"
    OUT_OF_ORDER = "an earlier batch of the producer is missing"
    UNKNOWN_PRODUCER = "the partition does not know the producer"
    FENCED = "the producer is fenced"
    BAD_REQUEST = "a wrong request"
    MISPLACED = "the batch would get another offset than it asks for"

    @property
    def is_definite(self) -> bool:
        """Whether the request has surely had no effect."""
        return self not in (Problem.SILENT, Problem.DEPOSED)


class RefusalError(Exception):
    """A node refuses a request. `detail` is for a person."""

    def __init__(self, problem: Problem, detail: str = "") -> None:
        super().__init__(f"{problem}: {detail}" if detail else str(problem))
        self.problem = problem
        self.detail = detail
