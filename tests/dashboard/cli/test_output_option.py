"""An output option refuses every file that the same command line names as an input."""

import pytest

from dashboard.cli.main import main


@pytest.mark.parametrize(
    "words",
    [
        ["test", "mine", "--junit", "mine"],
        ["crash-test", "--junit", "mine", "--", "sh", "./mine"],
        ["crash-test", "--junit", "mine", "--check", "sh 'mine'", "--", "true"],
        ["crash-test", "--junit", "mine", "--check", "sh $RAFTDECK_CWD/mine", "--", "true"],
        ["crash-test", "--junit", "mine", "--check", "sh <mine;true", "--", "true"],
        ["run", "--etcd", "--junit", "mine", "--", "program", "--config=mine"],
    ],
)
def test_a_report_does_not_replace_an_input(words, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine").write_text("true")
    assert main(words) == 2
    assert "is an input of this command" in " ".join(capsys.readouterr().err.split())
    assert [(path.name, path.read_text()) for path in tmp_path.iterdir()] == [("mine", "true")]


def test_a_report_does_not_replace_the_settings_file(tmp_path):
    (path := tmp_path / "my settings.toml").write_text("nodes = 3")
    assert main(["--config", str(path), "crash-test", "--junit", str(path), "--", "true"]) == 2
    assert path.read_text() == "nodes = 3"
