"""What the set-up installs, and when. The installer is a fake; test_first_run.py uses the real one."""

import shutil
import sys
import venv
from functools import cache
from importlib.metadata import requires

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from scripts import _setup
from tests.support.installing import PROJECT
from tests.support.paths import ROOT

PYTHON = f"python{sys.version_info.major}.{sys.version_info.minor}"


class Installer:
    """Writes only metadata. `error` is raised once, after `error_after` packages."""

    def __init__(self):
        self.site = _setup.VENV / "lib" / PYTHON / "site-packages"
        self.written, self.error, self.error_after = set(), None, 0

    def add(self, name, version):
        stem = name.replace("-", "_")
        for old in self.site.glob(f"{stem}-*"):
            shutil.rmtree(old)
        (self.site / f"{stem}-{version}.dist-info").mkdir()
        (self.site / f"{stem}-{version}.dist-info" / "RECORD").touch()
        self.written.add(name)

    def install(self, names):
        pins = _setup._pins()
        for count, name in enumerate(sorted(names - {"colorama"})):  # which is only for Windows
            if self.error and count == self.error_after:
                error, self.error = self.error, None
                raise error
            self.add(name, pins[name])

    def install_raftdeck(self, uv):
        self.add("raftdeck", PROJECT["version"])
        (self.site / "_editable_impl_raftdeck.pth").write_text(str(_setup.ROOT))

    def ensure(self, *parts):
        self.written = set()
        _setup.ensure(parts)
        return self.written


@cache
def lock_without_hashes():
    lines = (ROOT / "requirements.lock").read_text().splitlines(keepends=True)
    return "".join(line for line in lines if "--hash=" not in line)


@pytest.fixture
def installer(tmp_path, monkeypatch):
    """A checkout after its first run, with the extra `schemas` and a package of the user."""
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    for name in ("ROOT", "VENV", "LOCK", "STAMP", "PENDING"):
        monkeypatch.setattr(_setup, name, tmp_path / getattr(_setup, name).relative_to(ROOT))
    _setup.LOCK.write_text(lock_without_hashes())
    fake = Installer()
    monkeypatch.setattr(_setup, "make_environment", venv.EnvBuilder(symlinks=True).create)
    monkeypatch.setattr(_setup, "_install_with_uv_or_pip", fake.install)
    monkeypatch.setattr(_setup, "_install_raftdeck", fake.install_raftdeck)
    fake.ensure("schemas")
    fake.add("mine", "1")
    return fake


def edit(path, old, new):
    path.write_text(path.read_text().replace(old, new, 1))


def test_a_ready_environment_is_left_alone(installer, monkeypatch, capsys):
    capsys.readouterr()
    monkeypatch.setattr("platform.python_version", lambda: "3.99.1")
    edit(_setup.ROOT / "pyproject.toml", "[tool.ruff]", "[tool.another]\n[tool.ruff]")
    assert installer.ensure() == set()
    assert capsys.readouterr().err == ""


@pytest.mark.long(1, core=True)
def test_changes_of_the_project_and_the_lock_remove_nothing(installer):
    edit(_setup.ROOT / "pyproject.toml", 'description = "', 'description = "New. ')
    assert installer.ensure() == {"raftdeck"}
    edit(_setup.LOCK, "\navro==", "\navro==9")
    assert installer.ensure() == {"raftdeck", "avro"}
    _setup.ensure()
    assert set(_setup._installed()) == set(_setup._pins()) - {"colorama"} | {"mine", "raftdeck"}


def test_an_environment_of_a_python_that_is_too_old_is_not_usable(installer, monkeypatch):
    assert _setup._is_usable()
    monkeypatch.setattr(_setup, "PYTHON_MIN", (3, 99))
    assert not _setup._is_usable()


def test_the_environment_of_an_earlier_release_is_upgraded(installer):
    _setup.STAMP.write_text("0f" * 32 + "\n")
    installer.add("click", "8.0")
    assert installer.ensure() == {"raftdeck", "click"}
    assert "mine" in _setup._installed()


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("script", ["exit 1", f"echo {PYTHON} cpython vax", None])
def test_another_interpreter_or_path_keeps_the_extras_and_names_the_rest(installer, script, capsys):
    if script is None:
        (installer.site / "_editable_impl_raftdeck.pth").write_text("/another/checkout")
    else:
        python = _setup.interpreter_of(_setup.VENV)
        python.unlink()
        python.write_text(f"#!/bin/sh\n{script}\n")
        python.chmod(0o755)
    assert {"raftdeck", "click", "avro"} < installer.ensure()
    assert "Install these again: mine\n" in capsys.readouterr().err


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("written", [0, 1])
def test_an_interrupted_extra_is_installed_again_only_when_it_is_needed(installer, written):
    installer.error, installer.error_after = KeyboardInterrupt(), written
    with pytest.raises(KeyboardInterrupt):
        installer.ensure("lmdb", "rocksdict")
    assert installer.ensure() == set()
    assert installer.ensure("metrics") == {"prometheus-client"}
    assert _setup.PENDING.exists() == bool(written)
    assert installer.ensure("lmdb", "rocksdict") == {"lmdb", "rocksdict"}
    assert not _setup.PENDING.exists()


@pytest.mark.long(1, core=True)
def test_an_interrupted_upgrade_is_completed_by_any_run(installer):
    edit(_setup.LOCK, "\navro==", "\navro==9")
    edit(_setup.LOCK, "\nclick==", "\nclick==9")
    installer.error, installer.error_after = KeyboardInterrupt(), 1
    with pytest.raises(KeyboardInterrupt):
        installer.ensure()
    assert installer.ensure() == {"avro", "click", "raftdeck"}


@pytest.mark.parametrize(("part", "remedy"), [("ray", "pip install"), ("ectd", "etcd, kafka")])
def test_a_name_that_is_not_locked_is_refused(part, remedy):
    with pytest.raises(_setup.SetupError, match=f"'{part}' is not in .*{remedy}"):
        _setup.packages_for([part])


def test_a_selection_from_the_lock_has_the_dependencies_of_its_packages():
    names = _setup.packages_for(["etcd"])
    assert not names & {"pyarrow", "mypy", "rocksdict"}
    for name in names.difference(_setup._read_stamp()["other_platforms"]):
        for needed in map(Requirement, requires(name) or ()):
            if needed.marker is None or needed.marker.evaluate({"extra": ""}):
                assert canonicalize_name(needed.name) in names


def test_the_first_installation_knows_every_option_that_the_checkout_gives_pytest():
    assert "pytest-timeout" in _setup.packages_for([])
