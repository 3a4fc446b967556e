"""The check of an extra's versions, outside a checkout's own environment."""

import json
import shlex
import sys
from itertools import chain

import pytest
from packaging.requirements import Requirement

from tests.support.installing import PROJECT
from wal.common.extras import (
    CORE,
    Dependency,
    ExtraError,
    declared,
    require,
    separate_install_command,
)


@pytest.fixture
def install(tmp_path, monkeypatch):
    def write(package, version):
        directory = tmp_path / f"{package.replace('-', '_')}-{version}.dist-info"
        directory.mkdir()
        (directory / "METADATA").write_text(f"Name: {package}\nVersion: {version}\n")
        monkeypatch.syspath_prepend(tmp_path)

    return write


@pytest.mark.parametrize(
    ("extra", "package", "version"),
    [
        ("etcd", "protobuf", "4.25.8"),
        ("etcd", "grpcio", "1.66.1"),
        ("kafka", "kafka-python", "2.2.15"),
        ("kafka", "kafka-python", "3.1.0rc1"),
        (CORE, "textual", "10.0"),
    ],
)
def test_a_version_outside_the_bounds_is_refused_by_name(install, extra, package, version):
    require(extra)
    install(package, version)
    with pytest.raises(
        ExtraError, match=f"{package} {version} is installed, but .* install"
    ) as got:
        require(extra)
    assert not got.value.is_missing


def test_an_engine_needs_only_its_own_package(install):
    install("pynacl", "1.0")
    require("engines", "lmdb")
    with pytest.raises(ExtraError, match="pynacl"):
        require("engines", "nacl")


def test_another_environment_gets_only_the_command(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr("importlib.metadata.distributions", lambda name: [])
    with pytest.raises(ExtraError, match=r"avro is missing; .* pip install 'avro>=") as got:
        require("schemas")
    assert got.value.is_missing
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("python", "is_needed"), [((3, 14), True), ((3, 15), False), ((4, 0), False)]
)
def test_a_package_for_older_pythons_is_needed_only_there(python, is_needed, monkeypatch):
    monkeypatch.setattr(sys, "version_info", python)
    assert ("rocksdict" in [each.package for each in declared()["engines"]]) == is_needed


def test_a_package_for_older_pythons_is_refused_with_that_reason(monkeypatch):
    monkeypatch.setattr(sys, "version_info", (3, 15))
    monkeypatch.setattr("importlib.util.find_spec", lambda _: None)
    with pytest.raises(ExtraError, match=r"rocksdict is not available for Python 3\.15"):
        require("engines", "rocksdict")


@pytest.mark.parametrize(
    ("origin", "ending"),
    [
        ({"url": "file:///dist/r.whl"}, " @ file:///dist/r.whl"),
        ({"url": "file:///repo", "vcs_info": {"vcs": "git", "requested_revision": "main", "commit_id": "abc"}}, " @ git+file:///repo@abc"),
        ({}, "==1.2"),
    ],
    ids=["wheel", "git", "index"],
)  # fmt: skip
def test_a_separate_installation_comes_from_the_same_source(install, tmp_path, origin, ending):
    install("raftdeck", "1.2")
    (tmp_path / "raftdeck-1.2.dist-info" / "direct_url.json").write_text(json.dumps(origin))
    assert shlex.split(separate_install_command(["kafka"]))[-1] == f"raftdeck[kafka]{ending}"


@pytest.mark.parametrize(
    ("tools", "start"),
    [([], "pipx install"), (["uv"], "uv tool"), (["uv", "pipx"], "pipx install")],
)
def test_a_separate_installation_uses_the_tool_that_the_user_has(
    tmp_path, monkeypatch, tools, start
):
    for tool in tools:
        (tmp_path / tool).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert separate_install_command(["kafka"]).startswith(start)


def test_every_declared_bound_is_read_as_pip_reads_it():
    for line in chain(PROJECT["dependencies"], *PROJECT["optional-dependencies"].values()):
        parsed = Requirement(line)
        assert parsed.marker is None or str(parsed.marker).startswith("python_version < ")
        for bound in parsed.specifier:
            assert bound.operator in (">=", "<")
            for version in ("0.0.1", "100", *(bound.version + x for x in ("", ".0", ".post0"))):
                assert Dependency(parsed.name, line.partition(";")[0]).allows(version) == (
                    version in parsed.specifier
                )
