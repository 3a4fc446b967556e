"""An archiver that kills itself at one step: python -m tests.cluster.services.sql.halted_archiver RUN_DIR STEP

A step is the moment before or after a call that changes a file, the catalog or a log. In the middle of writing
a segment, half of the file is there. It ends with 0 if it has no work left.
"""

import os
import signal
import sys
from itertools import count
from pathlib import Path

import pyarrow.parquet
from raftdeck import Admin, LocalCluster, TransactionalProducer

from cluster.services.sql import segments
from cluster.services.sql.catalog import DIRECTORY, Catalog
from cluster.services.sql.main import Work

CALLS = (
    (pyarrow.parquet, "write_table"),
    (os, "fsync"),
    (segments, "build_index"),
    (Catalog, "put_segment"),
    (Admin, "trim"),
    (Path, "unlink"),
    (TransactionalProducer, "send_many"),
    (TransactionalProducer, "_prepare"),
)


def watch(owner, name, steps, fatal):
    original = getattr(owner, name)

    def passes(when, arguments):
        if next(steps) == fatal:
            if (when, name) == ("after", "write_table"):
                arguments[1].truncate(arguments[1].tell() // 2)
            print(when, name, flush=True)
            os.kill(os.getpid(), signal.SIGKILL)

    def watched(*arguments, **options):
        passes("before", arguments)
        result = original(*arguments, **options)
        passes("after", arguments)
        return result

    setattr(owner, name, watched)


if __name__ == "__main__":
    cluster, numbers = LocalCluster(Path(sys.argv[1])), count(1)
    for owner, name in CALLS:
        watch(owner, name, numbers, int(sys.argv[2]))
    with cluster, Admin(cluster.endpoints()) as admin:
        work = Work(admin, cluster.spec.data_dir / DIRECTORY, sys.exit)
        while work.turn():
            pass
        os._exit(0)
