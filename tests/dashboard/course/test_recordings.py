"""Which recordings of presentations are kept."""

import shutil
from pathlib import Path

from cluster.emulator.recording.schema import RECORDING_DIRECTORY, RECORDING_FILE, open_to_write
from dashboard.course.recordings import PRESENTATIONS_MAX, Presentation


def test_only_the_oldest_presentation_makes_room(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    base = tmp_path / "raftdeck" / "presentations"
    (tmp_path / RECORDING_DIRECTORY).mkdir()
    open_to_write(tmp_path / RECORDING_DIRECTORY / RECORDING_FILE).close()

    def present(number):
        (kept := Presentation(f"{number:03d}")).keep(tmp_path)
        return kept.files[0].parent

    linked, extended, plain = map(present, range(3))
    linked.symlink_to(linked.rename(tmp_path / "elsewhere"))
    (extended / "2026.db").touch()
    copied = shutil.copytree(plain, f"{plain}-keep")
    newer = [present(3 + number) for number in range(PRESENTATIONS_MAX)]
    assert {*base.iterdir()} == {linked, extended, Path(copied), *newer}
    assert [x.name for x in extended.iterdir()] == ["2026.db"]
    assert all((Path(x) / "1.db").exists() for x in (linked, copied, *newer))


def test_a_recording_that_cannot_be_kept_does_not_end_the_class(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (tmp_path / "raftdeck").touch()
    (kept := Presentation("ids")).keep(tmp_path)
    assert kept.files == []
    assert "cannot keep the recording" in kept.problems[0]
