"""A real node whose directory is moved away just after it has checked that its log is still there."""

import sys
from pathlib import Path
from unittest.mock import patch

from node.process.main import main
from node.storage.guard import LogGuard
from wal import Log

original = LogGuard.check


def check(self: LogGuard, log: Log, now_ns: int) -> bool:
    has_looked = original(self, log, now_ns)
    if has_looked:
        directory = Path(log.directory).parent
        directory.rename(directory.with_name("gone"))
    return has_looked


if __name__ == "__main__":
    with patch.object(LogGuard, "check", check):
        sys.exit(main())
