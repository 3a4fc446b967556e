"""The request `drop` of the service `wal`, under the simulator's kills and power cuts."""

from tests.cluster.testing.sim.disks import asked_wal


def survivors(*, is_synced=False, torn=None, seed=1):
    """Replace the entry "o" by the snapshot "s", and crash. Without `torn`, it is only a kill."""
    wal, ask = asked_wal(seed)
    ask("append", entries=["o"])
    ask("sync")
    ask("append", entries=["s" * (1 + 13 * seed)])
    ask("drop", before=2)
    if is_synced:
        ask("sync")
    wal.kill()
    if torn is not None:
        wal.power_cut(torn=torn)
    page = ask("read")
    return page.get("first", 1), "".join(entry[0] for entry in page["entries"])


def test_a_drop_survives_a_kill_and_needs_a_sync_to_survive_a_power_cut():
    assert survivors() == survivors(is_synced=True, torn=False) == (2, "s")
    assert survivors(torn=False) == (1, "o")


def test_a_torn_power_cut_never_keeps_a_drop_without_the_append_before_it():
    found = {survivors(torn=True, seed=seed) for seed in range(60)}
    assert found == {(1, "o"), (1, "os"), (2, "s")}
