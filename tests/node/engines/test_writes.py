"""What an emulated disk is charged for the writes of an engine."""

from unittest.mock import Mock

from node.engines.writes import EngineWrites
from wal.common.quantities import SECOND


def test_new_bytes_are_charged_once_a_second_and_up_to_the_size_of_the_files():
    directory, disk = Mock(file_bytes=lambda: 500), Mock()
    writes = EngineWrites([directory], disk)

    def charged(seconds, written, *, is_on=True):
        directory.engine.stats().written_bytes, disk.is_on = written, is_on
        disk.reset_mock()
        writes.look(int(seconds * SECOND))
        return sum(call.args[1] for call in disk.write_back.call_args_list)

    assert [charged(0, 1000), charged(0.5, 1100), charged(1, 1200)] == [0, 0, 200]
    assert [charged(2, 1200), charged(3, 5000)] == [0, 500]
    assert [charged(4, 6000, is_on=False), charged(5, 7000), charged(6, 7010)] == [0, 0, 10]
