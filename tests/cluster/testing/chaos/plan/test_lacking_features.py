"""A scenario with a fault that this system lacks says so before the first run."""

import pytest

from tests.support.commands import call_raftdeck


@pytest.fixture(autouse=True)
def without_prlimit(monkeypatch, tmp_path):
    monkeypatch.delattr("resource.prlimit", raising=False)
    monkeypatch.setattr("cluster.testing.chaos.runner.run_plan", interrupt)
    monkeypatch.chdir(tmp_path)


def interrupt(*_, **__):
    raise KeyboardInterrupt


def test_a_step_that_cannot_be_played_is_refused_before_any_run(tmp_path):
    (tmp_path / "mine.toml").write_text('title = "t"\n[[step]]\ndo = "node memory n1"')
    result = call_raftdeck("test", "random", "mine.toml")
    assert result.returncode == 4
    assert "mine: node memory needs Linux" in result.stderr
    assert not (tmp_path / "raftdeck-runs").exists()


def test_a_fault_that_is_left_out_of_a_mix_is_named_also_among_many_runs(tmp_path):
    mix = '"node descriptors n1" = 1\n"node pause n1" = 9'
    (tmp_path / "mine.toml").write_text(f'title = "t"\n[mix]\n{mix}')
    result = call_raftdeck("test", "mine.toml", "--repeat", 2)
    assert "left out: mine: node descriptors needs Linux" in result.stderr
