"""The microscope on a log that grows while it is read."""

from raftdeck import open_wal

from cluster.operate.wal_entries import Outline
from dashboard.presenter.pages.wal import Tail
from dashboard.sources.microscope import Microscope


def test_frames_that_arrive_during_a_look_are_not_called_leftovers(tmp_path, monkeypatch):
    (tmp_path / "n1").mkdir()
    with open_wal(tmp_path / "n1" / "wal") as log:
        log.append(b"first")
        monkeypatch.setattr(Outline, "take_sync", lambda *_: log.append(b"more"))
        sight = Microscope(1, tmp_path).read()
    assert sight.tail == Tail("newer frames")
