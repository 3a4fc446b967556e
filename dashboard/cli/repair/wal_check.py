"""The one definition of a damaged log, for `verify` and `dump`."""

from cluster.operate.wal_owner import recorded_end
from wal.errors import CorruptLogError, position_text
from wal.filesystem import ReadFilesystem
from wal.recovery import Recovered
from wal.tools.survey import recover_sparsely, recovered


def checked(fs: ReadFilesystem, directory: str, stored_end: int) -> Recovered:
    """Check a log as a start does. Its running node has reported before that it is durable up to `stored_end`.

    Raises what `recovered` raises.
    """
    recorded = recorded_end(directory)
    found = recovered(fs, directory, recover_sparsely)
    if found.torn is not None:
        stored_end = max(stored_end, recorded)
    if found.end < stored_end:
        reason = found.torn.reason if found.torn else "the log ends here"
        known = f"its node has made it durable up to {position_text(stored_end)}"
        raise CorruptLogError(directory, found.end, f"{reason}, but {known}")
    return found
