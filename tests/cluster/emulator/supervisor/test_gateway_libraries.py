"""The gateways use another installation of the same raftdeck if this one lacks their libraries."""

import os
import shlex
import sys
from dataclasses import replace

import psutil
import pytest

from cluster.common.exits import MissingExtraError
from cluster.common.files.paths import list_runs
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children import gateway_libraries
from cluster.emulator.supervisor.children.description import code_digest, own_version
from cluster.emulator.supervisor.children.gateway_libraries import installation_for
from cluster.emulator.supervisor.children.installation import Installation
from cluster.emulator.supervisor.launch import require_extras
from cluster.testing.fixture import Deck
from scripts._build import with_prefix
from tests.support.commands import RAFTDECK
from tests.support.other_installations import add_command, fake_command, pin_project
from tests.support.paths import ROOT
from tests.support.waiting import has_ended, until
from wal.common.extras import NO_INSTALL, ExtraError

pytestmark = pytest.mark.process

CLASH = "kafka-python 2.2.15 is installed, but raftdeck needs kafka-python<3.1,>=3.0.13"
OLD_RELEASE = '[ "$1" = --version ] && echo "raftdeck {}" || exit 2'


@pytest.fixture
def project(tmp_path, monkeypatch):
    return pin_project(tmp_path, monkeypatch)


@pytest.fixture
def project_with_pipx(project, tmp_path, monkeypatch):
    """The other installation is this one without PYTHONPATH, on which the project has libraries that cannot be imported."""
    for module in ("kafka", "grpc"):
        (project / f"{module}.py").write_text("raise ImportError('a library of the project')")
    monkeypatch.setenv("PYTHONPATH", str(project))
    add_command(tmp_path / "pipx", monkeypatch, f'exec {shlex.join(RAFTDECK)} "$@"')


def refusal(api="kafka") -> ExtraError:
    with pytest.raises(ExtraError) as caught:
        installation_for(api)
    return caught.value


def test_an_installation_with_the_libraries_asks_no_other(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "")
    add_command(tmp_path / "pipx", monkeypatch, f": > {tmp_path}/asked")
    assert installation_for("kafka") is None
    assert not (tmp_path / "asked").exists()


def test_the_first_installation_that_fits_is_chosen(project, tmp_path, monkeypatch):
    fake_command(tmp_path / "old", monkeypatch, version="0.1")
    fake_command(tmp_path / "kafka", monkeypatch, problems={"etcd": "aetcd is missing"})
    fake_command(tmp_path / "both", monkeypatch)
    assert installation_for("kafka") == Installation(f"{tmp_path}/kafka/python", "raftdeck.")
    assert installation_for("etcd") == Installation(f"{tmp_path}/both/python", "raftdeck.")


def test_a_clash_names_the_library_and_the_command_that_keeps_it(project, tmp_path):
    with pytest.raises(MissingExtraError) as caught:
        require_extras(ClusterSpec("deck", tmp_path, kafka=True))
    assert str(caught.value).startswith(f"{CLASH}; PATH has no other raftdeck; ")
    assert "to keep your versions, run: pipx install --force" in str(caught.value)


def test_our_own_command_is_not_another_installation(project, tmp_path, monkeypatch):
    own = fake_command(tmp_path / "bin", monkeypatch)
    monkeypatch.setattr("sysconfig.get_path", lambda _: str(own.parent))
    monkeypatch.delenv("PYTHONPATH", raising=False)
    assert "PATH has no other raftdeck" in refusal().problem
    monkeypatch.setenv("PYTHONPATH", str(project))  # the clash may come from there
    assert installation_for("kafka") is not None


def test_a_missing_library_also_comes_from_another_installation(tmp_path, monkeypatch):
    (tmp_path / ".raftdeck-pending").write_text("kafka-python")
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setenv(NO_INSTALL, "1")
    monkeypatch.setenv("PATH", "")
    assert str(refusal()).startswith("kafka-python is missing; install raftdeck's extra [kafka]: ")
    fake_command(tmp_path / "pipx", monkeypatch)
    assert installation_for("kafka") is not None


@pytest.mark.parametrize(
    ("differences", "reason"),
    [
        ({"version": "0.1"}, f"is version 0.1, but this raftdeck is version {own_version()}"),
        ({"code": "0"}, f"is also version {own_version()}, but its code differs"),
        ({"problems": {"kafka": "lz4 is missing"}}, "lacks the extra [kafka]: lz4 is missing"),
    ],
)
def test_an_installation_that_differs_is_refused_with_the_difference(
    project, tmp_path, monkeypatch, differences, reason
):
    command = fake_command(tmp_path / "pipx", monkeypatch, **differences)
    assert refusal().problem.startswith(f"{CLASH}; {command} {reason}")


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (OLD_RELEASE.format("0.20.0"), "is version 0.20.0, but"),
        (OLD_RELEASE.format(own_version()), f"is also version {own_version()}, but its code"),
        ("echo 'No module named raftdeck' >&2; exit 1", "ended with exit 1: No module named"),
        (r"printf '\377 hello'", "does not tell its version"),
    ],
)
def test_a_command_that_cannot_describe_itself_is_refused_with_the_cause(
    project, tmp_path, monkeypatch, script, reason
):
    command = add_command(tmp_path / "pipx", monkeypatch, script)
    assert f"{command} {reason}" in refusal().problem


def test_a_command_that_hangs_or_has_lost_its_interpreter_is_refused(
    project, tmp_path, monkeypatch
):
    monkeypatch.setattr(gateway_libraries, "ANSWER_TIMEOUT_S", 0.05)
    hanging = add_command(tmp_path / "hanging", monkeypatch, "exec /bin/sleep 60")
    broken = add_command(tmp_path / "broken", monkeypatch, "")
    broken.write_text(f"#!{tmp_path}/removed/python\n")
    assert f"{hanging} did not answer within 0.05 s; {broken} does not start" in refusal().problem


def test_the_digest_follows_the_code_but_not_the_layout_of_a_wheel(tmp_path):
    def digest_of(name, files):
        (tmp_path / name / "node").mkdir(parents=True)
        for file, text in files.items():
            (tmp_path / name / "node" / file).write_text(text)
        return code_digest(tmp_path / name)

    source = "from wal.log import Log\n"
    checkout = digest_of("checkout", {"a.py": source, ".#a.py": "", "a.pyc": ""})
    assert digest_of("wheel", {"a.py": with_prefix(source)}) == checkout
    assert digest_of("edited", {"a.py": source + "x = 1\n"}) != checkout
    assert digest_of("renamed", {"b.py": source}) != checkout


def test_a_real_kafka_refuses_the_libraries_of_another_installation(project, tmp_path, monkeypatch):
    fake_command(tmp_path / "pipx", monkeypatch)
    spec = ClusterSpec("deck", tmp_path, kafka=True)
    assert list(require_extras(spec)) == ["kafka"]
    with pytest.raises(MissingExtraError, match="a real Kafka needs the extra in this environment"):
        require_extras(replace(spec, server="kafka"))


def children_named(text):
    [run] = list_runs()
    children = psutil.Process(run.holder.pid).children()
    return [each for each in children if not has_ended(each) and text in " ".join(each.cmdline())]


@pytest.mark.linux
@pytest.mark.long(3, core=["kafka"])
@pytest.mark.parametrize("api", ["etcd", "kafka"])
def test_gateways_start_and_restart_without_the_libraries_of_the_project(
    project_with_pipx, tmp_path, api
):
    settings = {api: True, f"{api}_port": 0, "failover_ms": 1000}
    with LocalCluster.launch(
        ClusterSpec("deck", tmp_path / "data", nodes=1, **settings)
    ) as cluster:
        cluster.wait_ready()
        # The general forker remains, which has the project's PYTHONPATH.
        [forker] = children_named(f"raftdeck-forker {cluster.run_dir} cluster.services")
        forker.kill()
        cluster.node.kill("n1")
        cluster.node.start("n1")
        cluster.wait_ready()
        [gateway] = until(lambda: children_named(f"-m cluster.services.{api}.gateway"))
        until(lambda: any(each.status == "LISTEN" for each in gateway.net_connections()))
        assert "PYTHONPATH" not in gateway.environ()


@pytest.mark.long(3)
def test_gateways_start_in_another_installation_on_a_system_without_forkers(
    project_with_pipx, tmp_path, monkeypatch
):
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests/support/posix_only"), prepend=os.pathsep)
    spec = ClusterSpec("deck", tmp_path / "data", nodes=1, kafka=True, kafka_port=0)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        assert cluster.kafka_bootstrap()
        assert children_named("-m cluster.services.kafka.gateway")
        assert not children_named("raftdeck-forker")


@pytest.mark.long(3)
def test_a_workload_with_kafkas_api_refuses_the_libraries_of_another_installation(
    project_with_pipx, tmp_path
):
    scenario = tmp_path / "orders.toml"
    scenario.write_text(
        'title = "t"\n[cluster]\nnodes = 1\n[workload]\nkind = "log"\napi = "kafka"\n'
    )
    with pytest.raises(MissingExtraError, match="a workload with Kafka's API needs the extra"):
        Deck(tmp_path).play(scenario)
