"""The errors of the distributed log, in addition to those of `cluster.client.types`."""

from cluster.client.types import (
    ClientError,
    DefiniteError,
    IndefiniteError,
    NoQuorumDefiniteError,
    NoQuorumIndefiniteError,
)
from node.dlog.messages import Failed
from node.dlog.refusals import Problem

FINAL = (Problem.REMOVED, Problem.BAD_REQUEST, Problem.FENCED, Problem.DISK_FULL)
"""After these, a client does not try again."""


class LogError(DefiniteError):
    """The request is wrong for this log, or there is no such log."""


class BehindEndError(LogError):
    """The partition does not have this offset yet."""


class DivergedError(BehindEndError):
    """Records that a consumer has read are no longer in the log, and their offsets may be used again."""


class ReservedLogError(LogError):
    """The change would damage a view or an archive."""


class QueryError(LogError):
    """The SQL engine cannot answer the query."""


class UnknownTableError(QueryError):
    """A query names a table that is neither a log nor a file."""

    def __init__(self, text: str, problem: str = "", logs: str = "") -> None:
        super().__init__(text)
        self.problem = problem or text
        """The text without the list of logs."""
        self.logs = logs
        """The names of the cluster's logs, as a query writes them."""


class LogRefusedError(DefiniteError):
    """A sequencer has refused the request."""

    def __init__(self, text: str, problem: Problem) -> None:
        super().__init__(text)
        self.problem = problem


class AbortedError(DefiniteError):
    """The transaction has no effect, and never will have. The next one may succeed."""


class FencedError(DefiniteError):
    """A newer producer has the same transactional id. This one must stop."""


class RebalancedError(AbortedError):
    """The consumer group has a new generation. Another member may have the partitions now."""


class MarkerError(NoQuorumDefiniteError):
    """A transaction is decided, but one of its partitions does not have the marker yet."""


class GapError(DefiniteError):
    """The records with start ≤ offset < end cannot be read. A consumer continues behind them."""

    reason = ""

    def __init__(self, partition: int, start: int, end: int) -> None:
        super().__init__(f"partition {partition}: offsets {start} to {end - 1} {self.reason}")
        self.partition = partition
        self.start = start
        self.end = end


class TrimmedError(GapError):
    """The records were given up on purpose."""

    reason = "were trimmed"


class DataLossError(GapError):
    """All members have answered, and none has the records."""

    reason = "are lost: no node has a copy"


def error_of(failure: Failed, partition: int, *, in_doubt: bool = False) -> ClientError:
    """Convert the last failure of a request into the error for the caller. `partition` is the partition's number.

    A refusal that retries cannot cure becomes `LogRefusedError`, and any other failure a `NoQuorumError`. If an
    attempt may have taken effect (`in_doubt`), the error is an `IndefiniteError` instead of a definite one.
    """
    text = f"partition {partition}: {failure}"
    if failure.problem in (*FINAL, Problem.CLOSED, Problem.OUT_OF_ORDER, Problem.UNKNOWN_PRODUCER):
        return IndefiniteError(text) if in_doubt else LogRefusedError(text, failure.problem)
    if failure.problem in (Problem.NOT_SEQUENCER, Problem.UNREACHABLE, Problem.SILENT):
        text = f"partition {partition}: no answer from a sequencer in time; see: raftdeck status"
    return NoQuorumIndefiniteError(text) if in_doubt else NoQuorumDefiniteError(text)
