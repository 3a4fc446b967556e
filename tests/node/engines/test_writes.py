"""What an emulated disk is charged for the writes of an engine."""

from types import SimpleNamespace

from node.engines.writes import EngineWrites
from wal.common.quantities import SECOND


class Directory:
    def __init__(self):
        self.counts = SimpleNamespace(written_bytes=100)
        self.engine = SimpleNamespace(stats=lambda: self.counts)

    def file_bytes(self):
        return 1_000


def test_what_an_engine_writes_before_the_first_look_is_charged():
    charged, directory = [], Directory()
    disk = SimpleNamespace(is_on=True, write_back=lambda _, size: charged.append(size))
    writes = EngineWrites([directory], disk)
    directory.counts.written_bytes += 500
    writes.check(SECOND)
    assert charged == [500]
