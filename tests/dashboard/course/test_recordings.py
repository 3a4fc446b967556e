"""Which recordings of presentations are kept."""

from cluster.emulator.recording.schema import RECORDING_DIRECTORY, RECORDING_FILE, open_to_write
from dashboard.course.recordings import PRESENTATIONS_MAX, Presentation


def test_only_the_oldest_presentation_makes_room(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    base = tmp_path / "raftdeck" / "presentations"
    old = [base / f"20200101-{number:06d}-ids" for number in range(PRESENTATIONS_MAX)]
    for path in (*old, base / "0-mine", tmp_path / RECORDING_DIRECTORY):
        path.mkdir(parents=True)
    for path in old:
        (path / "1.db").touch()
    (base / "20190101-000000-ids").mkdir()
    for name in ("1.db", "handout.svg"):
        (base / "20190101-000000-ids" / name).touch()
    open_to_write(tmp_path / RECORDING_DIRECTORY / RECORDING_FILE).close()
    (kept := Presentation("ids")).keep(tmp_path)
    assert {*base.iterdir()} == {
        *old[1:],
        base / "0-mine",
        base / "20190101-000000-ids",
        kept.files[0].parent,
    }
    assert [x.name for x in (base / "20190101-000000-ids").iterdir()] == ["handout.svg"]


def test_a_recording_that_cannot_be_kept_does_not_end_the_class(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (tmp_path / "raftdeck").touch()
    (kept := Presentation("ids")).keep(tmp_path)
    assert kept.files == []
    assert "cannot keep the recording" in kept.problems[0]
