"""When a node with a full disk rewrites the files of its engines."""

from unittest.mock import Mock

from node.process import disk_full


def test_engines_shrink_one_per_turn_and_not_during_a_snapshot(monkeypatch):
    monkeypatch.setattr(disk_full, "is_blocked", lambda _: False)
    engines = [Mock(shrink=Mock(side_effect=[True, False, False])) for _ in range(2)]
    node = Mock(groups=[Mock(is_loading=False)] * 2)
    watcher = disk_full.DiskFullRecovery(node, Mock(), Mock(), engines)

    def tries(now, *, full=True, writing=False):
        node.table.disk_full, node.compactor.writing = full, writing
        watcher.check(now)
        return [engine.shrink.call_count for engine in engines]

    due = disk_full.SHRINK_NS
    assert tries(0, full=False) == tries(due - 1) == tries(due, writing=True) == [0, 0]
    assert [tries(due) for _ in range(4)] == [[1, 0], [2, 1], [3, 2], [3, 2]]
