"""A real node that acknowledges before it syncs: it makes only the first sync of its log.

So a power cut leaves a log: one that is gone altogether is noticed by any start.
Under load a kill does not show it, because the kernel keeps what was written. A power cut does.
"""

import itertools
import sys
from unittest.mock import patch

from node.process.main import main
from wal import SegmentIO
from wal.operations import Operation, Sync

original = SegmentIO.perform
syncs = itertools.count()


def perform(self: SegmentIO, operation: Operation) -> None:
    is_early = isinstance(operation, Sync) and operation.name.endswith(".wal")
    if not is_early or next(syncs) == 0:
        original(self, operation)


if __name__ == "__main__":
    with patch.object(SegmentIO, "perform", perform):
        sys.exit(main())
