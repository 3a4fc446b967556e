"""The library's errors have types, and keep the exit codes of the commands."""

import importlib.metadata
import importlib.util
import pickle
import shlex
import shutil
import sys
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest
import raftdeck
from packaging.requirements import Requirement

from cluster.common.exits import CommandError, Exit
from cluster.emulator.spec import require_extra
from tests.support.paths import ROOT
from wal.common.extras import install_hint

EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"][
    "optional-dependencies"
]


@pytest.mark.parametrize(
    ("kind", "code"),
    [
        (raftdeck.OperationFailedError, 1),
        (raftdeck.UsageError, 2),
        (raftdeck.InconclusiveError, 3),
        (raftdeck.UnfitEnvironmentError, 4),
        (raftdeck.NoClusterError, 5),
        (raftdeck.UnavailableError, 6),
    ],
)
def test_an_error_keeps_its_type_and_exit_code_between_processes(kind, code):
    sent = kind("why")
    for error in (
        sent,
        CommandError(Exit(code), "why"),
        CommandError.decode(sent.encode()),
        pickle.loads(pickle.dumps(sent)),
    ):
        assert isinstance(error, CommandError)
        assert (type(error), error.exit_code, str(error)) == (kind, code, "why")


def test_a_wait_that_times_out_does_not_claim_a_lost_quorum():
    class Unchanging(raftdeck.LocalCluster):
        def __init__(self):
            self.frame = object

    with pytest.raises(raftdeck.WaitTimeoutError, match="not within 0 s: it rains") as caught:
        Unchanging().wait_for(lambda frame: False, 0, "it rains")
    assert not isinstance(caught.value, raftdeck.UnavailableError)
    assert caught.value.exit_code is Exit.NO_QUORUM


def test_the_public_interface_raises_typed_errors(tmp_path: Path):
    with pytest.raises(raftdeck.NoClusterError):
        raftdeck.LocalCluster.attach(str(tmp_path))
    with pytest.raises(raftdeck.UsageError):
        raftdeck.ClusterSpec(name="t", data_dir=tmp_path, nodes=0)
    with pytest.raises(raftdeck.UsageError):
        raftdeck.Deck(tmp_path).play("no-such-scenario")
    with pytest.raises(raftdeck.MissingExtraError, match=r"absent is missing.*aetcd") as caught:
        require_extra("etcd", "absent")
    assert caught.value.exit_code is Exit.UNFIT


def test_a_verdict_other_than_pass_raises_an_error_with_the_result(tmp_path: Path, monkeypatch):
    result = SimpleNamespace(verdict=raftdeck.Verdict.UNKNOWN)
    monkeypatch.setattr("cluster.testing.fixture.run_plan", lambda *_, **__: result)
    with pytest.raises(AssertionError) as caught:
        raftdeck.Deck(tmp_path).play("one-way-leader")
    for error in (caught.value, pickle.loads(pickle.dumps(caught.value))):
        assert (type(error), error.result, str(error)) == (
            raftdeck.VerdictError,
            result,
            str(result),
        )


def command_for(extra: str) -> list[str]:
    return shlex.split(install_hint(extra).partition(": ")[2])


@pytest.mark.parametrize("extra", EXTRAS)
def test_the_hint_installs_the_dependencies_of_an_extra_into_this_python(extra: str):
    command = command_for(extra)
    assert command[:4] == [sys.executable, "-m", "pip", "install"]
    assert set(map(Requirement, command[4:])) == {
        Requirement(line.partition(";")[0])
        for line in EXTRAS[extra]
        if (marker := Requirement(line).marker) is None or marker.evaluate()
    }


def test_the_hint_fits_environments_without_pip(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None)
    monkeypatch.setattr(shutil, "which", lambda name: None)
    assert command_for("schemas")[:-1] == ["pip", "--python", sys.executable, "install"]
    monkeypatch.setattr(shutil, "which", lambda name: name)
    assert command_for("schemas")[:-1] == ["uv", "pip", "install", "--python", sys.executable]


@pytest.mark.parametrize(
    ("place", "mark", "command"),
    [
        ("pipx/venvs/deck", "pipx_metadata.json", "pipx inject deck avro>=1"),
        (".cache/pipx/1f0c", "pipx_metadata.json", "pipx run --spec {} raftdeck"),
        (".cache/uv/archive-v0/1f0c", "pyvenv.cfg", "uvx --from {} raftdeck"),
        ("uv/tools/raftdeck", "uv-receipt.toml", "uv tool install {}"),
    ],
)
def test_the_hint_names_the_tool_that_owns_the_environment(
    place, mark, command, tmp_path, monkeypatch
):
    (record := tmp_path / place / "raftdeck-1.dist-info").mkdir(parents=True)
    (record.parent / mark).touch()
    extras = {"schemas": "avro>=1", "had": "click", "unused": "no-such-package"}
    lines = (f'Requires-Dist: {needed}; extra == "{x}"\n' for x, needed in extras.items())
    (record / "METADATA").write_text("".join(lines))
    (record / "direct_url.json").write_text(
        '{"url": "file:///deck", "vcs_info": {"vcs": "git", "requested_revision": "v1"}}'
    )
    monkeypatch.syspath_prepend(record.parent)
    monkeypatch.setattr(sys, "prefix", str(record.parent))
    wanted = "'raftdeck[had,schemas] @ git+file:///deck@v1'"
    assert command_for("schemas") == shlex.split(command.format(wanted))


def test_the_hint_names_a_checkout_that_is_not_installed(monkeypatch):
    def not_installed(name):
        raise importlib.metadata.PackageNotFoundError(name)

    monkeypatch.setattr(importlib.metadata, "requires", not_installed)
    assert command_for("etcd")[-1] == f"{ROOT}[etcd]"
