"""The simulated disk: torn cuts, failures and traps. tests/wal/faults/test_power_cut.py has what every disk must do."""

import errno

import pytest

from cluster.testing.sim.world.disk import KINDS, SimDisk, Trap
from cluster.testing.sim.world.plan import draw_plan
from tests.cluster.testing.sim.disks import content_of, written
from wal.errors import LockedError
from wal.faults.draws import Stream
from wal.faults.power_cut import SECTOR_BYTES, PowerCut


def test_the_death_of_a_process_leaves_the_cache_alone() -> None:
    disk = SimDisk()
    written(disk, "d/a", b"unsynced", synced=False)
    disk.kill()
    assert content_of(disk, "d/a") == b"unsynced"


def test_a_torn_cut_keeps_a_prefix_of_the_directory_changes() -> None:
    seen = set()
    for seed in range(64):
        disk = SimDisk()
        for name in "abc":
            disk.open(f"d/{name}", create=True)
        disk.power_cut(Stream(seed, "torn"))
        seen.add("".join(disk.listdir("d")))
    assert seen == {"", "a", "ab", "abc"}


def test_a_torn_cut_may_keep_a_later_sector_and_lose_an_earlier_one() -> None:
    found = []
    for seed in range(200):
        disk = SimDisk()
        written(disk, "d/a", b"d" * 5 * SECTOR_BYTES, synced=True)
        disk.open("d/a").pwritev([b"f" * 5 * SECTOR_BYTES], 0)
        disk.power_cut(Stream(seed, "torn"))
        found.append(content_of(disk, "d/a"))
    assert any(b"df" in content for content in found)


def test_a_torn_cut_may_keep_or_lose_the_growth_of_a_file() -> None:
    sizes = set()
    for seed in range(64):
        disk = SimDisk()
        written(disk, "d/a", b"x" * 100, synced=True)
        disk.open("d/a").pwritev([b"y" * 5000], 100)
        disk.power_cut(Stream(seed, "torn"))
        assert content_of(disk, "d/a")[:100] in (b"x" * 100,)
        sizes.add(len(content_of(disk, "d/a")))
    assert sizes == {100, 5100}


def test_a_node_with_a_tight_disk_can_take_the_largest_batch() -> None:
    """Else it stays behind for good: swarm seeds 1000203 and 1000349 were called failures for that."""
    disk = SimDisk()
    disk.tight = True
    largest = max(
        plan.clients * 2 * max(plan.value_bytes)
        for plan in (draw_plan(seed, "swarm") for seed in range(1, 101))
    )
    assert disk.space("").spare // 4 > largest


def test_a_full_disk_refuses_growth_and_still_overwrites() -> None:
    disk = SimDisk()
    written(disk, "d/a", bytes(1000), synced=True)
    disk.full = True
    file = disk.open("d/a")
    file.pwritev([b"fits"], 0)
    with pytest.raises(OSError, match="No space") as caught:
        file.pwritev([b"does not"], 996)
    assert caught.value.errno == errno.ENOSPC


def test_a_failing_sync_makes_nothing_durable() -> None:
    disk = SimDisk()
    written(disk, "d/a", b"before", synced=True)
    file = disk.open("d/a")
    file.pwritev([b"after!"], 0)
    disk.failing_syncs = 1
    with pytest.raises(OSError, match="Input/output"):
        file.datasync()
    disk.power_cut(None)
    assert content_of(disk, "d/a") == b"before"


def test_a_fuse_cuts_the_power_between_two_operations() -> None:
    disk = SimDisk()
    disk.fuse = 1
    disk.open("d/a", create=True)
    with pytest.raises(PowerCut):
        disk.sync_dir("d")


@pytest.mark.parametrize("after", [False, True])
def test_a_trap_springs_once_at_its_operation_and_at_no_other(after: bool) -> None:
    disk = SimDisk()
    sprung: list[tuple[str, list[str]]] = []

    def spring(path: str) -> None:
        sprung.append((path, disk.listdir("d")))

    disk.trap = Trap("rename", "d", 1, after, spring)
    written(disk, "d/a", b"a", synced=True)
    written(disk, "e/a", b"a", synced=True)
    disk.rename("e/a", "e/b")
    disk.rename("d/a", "d/b")
    disk.rename("d/b", "d/c")
    disk.rename("d/c", "d/d")
    assert sprung == [("d/c", ["c" if after else "b"])]


def test_every_kind_of_operation_springs_its_trap() -> None:
    for kind in KINDS:
        disk = SimDisk()
        sprung: list[str] = []
        disk.trap = Trap(kind, "d", 0, False, sprung.append)
        written(disk, "d/a", b"a", synced=True)
        disk.rename("d/a", "d/b")
        disk.unlink("d/b")
        assert len(sprung) == 1, kind


def test_a_trap_that_cuts_the_power_keeps_its_operation_from_happening() -> None:
    disk = SimDisk()
    written(disk, "d/a", b"before", synced=True)

    def spring(path: str) -> None:
        raise PowerCut

    disk.trap = Trap("write", "d", 0, False, spring)
    with pytest.raises(PowerCut):
        disk.open("d/a").pwritev([b"after!"], 0)
    assert content_of(disk, "d/a") == b"before"


def test_a_lock_is_exclusive_and_goes_with_its_process() -> None:
    disk = SimDisk()
    disk.lock("d/LOCK")
    with pytest.raises(LockedError):
        disk.lock("d/LOCK")
    disk.kill()
    disk.lock("d/LOCK").release()
    disk.lock("d/LOCK")
