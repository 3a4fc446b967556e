"""The disk in memory, when two threads use it."""

from wal.faults.memory_disk import MemoryDisk


def test_the_used_space_can_be_counted_while_another_thread_opens_a_file():
    class Opening:
        @property
        def inode(self):
            disk.open("/a")
            return disk.find("/a")

    disk = MemoryDisk()
    disk.open("/a", create=True).close()
    disk.handles.add(Opening())
    assert disk.used() == 0
