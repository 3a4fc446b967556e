"""The build of the Go program. A script stands in for Go, so these tests need neither Go nor a network."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.common.exits import Exit, UnfitEnvironmentError
from cluster.emulator.kind.engines import require_engine
from dashboard.cli.main import main
from node.engines import go_program
from node.engines.go_program import BuildError, built_program, program_path
from tests.support.installing import require_badger
from wal.common.extras import NO_INSTALL

BUILDS = 'echo build >> "$XDG_CACHE_HOME/calls"; echo program > "$3"'


@pytest.fixture
def install_go(tmp_path, monkeypatch):
    """Until it is called, there is no Go."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.delenv(NO_INSTALL, raising=False)

    def install(build=BUILDS, version="go1.27.5"):
        script = f'#!/bin/sh\nif [ "$1" = env ]; then echo {version}; exit; fi\n{build}\n'
        (tmp_path / "go").write_text(script)
        (tmp_path / "go").chmod(0o700)

    return install


@pytest.mark.process
@pytest.mark.usefixtures("install_go")
def test_up_without_go_says_so_in_one_line_and_creates_no_cluster(home, capsys):
    assert main(["up", "--engine=badger", "--detach", f"--data={home}/data"]) == Exit.UNFIT
    (line,) = capsys.readouterr().err.splitlines()
    assert "BadgerDB needs Go 1.27 or newer, which is not installed" in line
    assert not (home / "data").exists()


def test_a_go_that_is_too_old_is_named(install_go):
    install_go(version="go1.19.8")
    with pytest.raises(UnfitEnvironmentError, match=r"go is go1\.19\.8"):
        require_engine("badger")


def test_of_several_callers_one_builds_and_later_ones_need_no_go(install_go, tmp_path):
    install_go()
    with ThreadPoolExecutor(4) as pool:
        (program,) = set(pool.map(lambda _: built_program(), range(4)))
    (tmp_path / "go").unlink()
    assert built_program() == program
    assert (tmp_path / "calls").read_text() == "build\n"


def test_a_failed_build_gives_its_reason_and_leaves_no_program(install_go):
    install_go('echo half > "$3"; printf "go: downloading x\\nx: no such host\\n" >&2; exit 1')
    with pytest.raises(UnfitEnvironmentError, match=r"BadgerDB: x: no such host; .*GOPROXY"):
        require_engine("badger")
    assert os.listdir(program_path().parent) == ["lock"]


@pytest.mark.parametrize(
    ("go", "outcome", "reason"),
    [
        ({"build": "echo no such host >&2; exit 1"}, pytest.skip.Exception, "no such host"),
        ({"version": "go1.19.8"}, pytest.skip.Exception, "is go1.19.8"),
        ({"build": '[ "$1" = mod ] || { echo bad syntax >&2; exit 1; }'}, BuildError, "bad syntax"),
    ],
)
def test_tests_skip_without_the_modules_but_fail_on_a_mistake_in_the_source(
    install_go, go, outcome, reason
):
    install_go(**go)
    with pytest.raises((BuildError, pytest.skip.Exception), match=reason) as raised:
        require_badger()
    assert raised.type is outcome


def test_a_process_that_may_install_nothing_names_the_command(install_go, monkeypatch):
    install_go()
    monkeypatch.setenv(NO_INSTALL, "1")
    with pytest.raises(UnfitEnvironmentError, match=f"run: {sys.executable} -m node.engines.go_"):
        require_engine("badger")
    assert not program_path().parent.exists()


def test_a_cache_that_is_no_directory_is_named(install_go, tmp_path):
    install_go()
    (tmp_path / "raftdeck").touch()
    with pytest.raises(UnfitEnvironmentError, match="set XDG_CACHE_HOME"):
        require_engine("badger")


@pytest.mark.parametrize("name", ["main.go", "go.mod", "go.sum"])
def test_a_changed_source_is_another_program(name, tmp_path, monkeypatch):
    for path in go_program.SOURCE.iterdir():
        (tmp_path / path.name).write_bytes(path.read_bytes())
    before = program_path()
    monkeypatch.setattr(go_program, "SOURCE", tmp_path)
    assert program_path() == before
    (tmp_path / name).write_text("changed")
    assert program_path() != before
