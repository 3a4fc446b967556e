"""The one definition of a damaged log, for `verify` and `dump`."""

from cluster.operate.wal_owner import recorded_end
from wal.errors import CorruptLogError, position_text
from wal.filesystem import ReadFilesystem
from wal.recovery import Recovered
from wal.tools.survey import recover_sparsely, recovered


def check_log(fs: ReadFilesystem, directory: str, stored_end: int) -> Recovered:
    """Check a log as a starting node does, and return its state. Raise `CorruptLogError` if it ends too early.

    `stored_end` is the position that the running node has reported as durable; 0 if unknown.
    This also raises the errors of `recovered`, which runs the checks of a start.
    """
    recorded_durable_end = recorded_end(directory)
    found = recovered(fs, directory, recover_sparsely)
    if found.torn is not None:
        # An invalid last frame is a harmless torn write only beyond the durable end that the node has recorded on
        # disk. Without such a frame, a shorter log is not damaged: it may be an older copy, or a repaired log.
        stored_end = max(stored_end, recorded_durable_end)
    if found.end < stored_end:
        reason = found.torn.reason if found.torn else "the log ends here"
        known = f"its node has made it durable up to {position_text(stored_end)}"
        raise CorruptLogError(directory, found.end, f"{reason}, but {known}")
    return found
