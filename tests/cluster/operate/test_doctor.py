import json
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.common.files.paths import LOCK_FILE, make_private, run_dir_of, run_root
from cluster.operate import doctor
from cluster.operate.doctor import CHECKS, Diagnosis, document, examine
from dashboard.cli.main import main
from node.system.sockets import SOCKET_PATH_BYTES_MAX
from tests.support.other_installations import fake_command, pin_project
from wal.common import extras


def finding(name, data_dir):
    return CHECKS[name](name, data_dir)


def test_this_machine_is_examined_in_every_respect(home, tmp_path):
    findings = examine(tmp_path / "not" / "yet" / "there")
    assert [found.name for found in findings] == list(CHECKS)
    unfit = [found for found in findings if found.verdict == "unfit"]
    assert not unfit, unfit
    assert document(findings)["fit"] is True
    assert not list(tmp_path.iterdir()), "the examination leaves nothing behind"


def test_features_that_the_system_lacks_are_listed(tmp_path, monkeypatch):
    monkeypatch.delattr("resource.prlimit", raising=False)
    found = finding("features", tmp_path)
    assert found.verdict == "unusual"
    assert "node memory, node descriptors" in found.found


@pytest.mark.parametrize(
    ("extra", "package", "verdict"),
    [("", "psutil", "unfit"), ("", "absent", "unfit"), ("etcd", "psutil", "unusual"), ("etcd", "absent", "fit")],
)  # fmt: skip
def test_libraries_are_compared_with_their_bounds(extra, package, verdict, tmp_path, monkeypatch):
    declared = {extra: [extras.Dependency(package, f"{package}>=999")]}
    monkeypatch.setattr(extras, "declared", lambda: declared)
    found = finding("versions", tmp_path)
    assert found.verdict == verdict
    if verdict != "fit":
        assert found.found.startswith(package)
        assert f"{package}>=999" in found.remedy


@pytest.mark.process
def test_the_check_of_the_gateways_names_the_installation_whose_libraries_they_use(
    tmp_path, monkeypatch
):
    assert finding("kafka gateways", tmp_path).found == "use the libraries of this installation"
    pin_project(tmp_path, monkeypatch)
    clash = finding("kafka gateways", tmp_path)
    assert clash.verdict == "unusual"
    assert clash.found.startswith("cannot start: kafka-python 2.2.15 is installed")
    assert "pipx install" in clash.remedy
    fake_command(tmp_path / "pipx", monkeypatch)
    served = finding("kafka gateways", tmp_path)
    assert (served.verdict, served.remedy) == ("fit", "")
    assert f"a separate installation ({tmp_path}/pipx/python)" in served.found


def test_the_fsync_probe_reports_what_it_measured(tmp_path):
    found = finding("fsync", tmp_path)
    median = float(found.found.partition("median ")[2].partition(" ms")[0])
    assert 0 < median < 10_000


def test_a_leftover_run_directory_is_shown(home, tmp_path):
    assert finding("leftover run directories", tmp_path).verdict == "fit"
    make_private(run_root())
    make_private(run_dir_of("dead"))
    (run_dir_of("dead") / LOCK_FILE).write_text("")
    found = finding("leftover run directories", tmp_path)
    assert (found.verdict, found.found) == ("unusual", "left over: dead")


def test_a_runtime_directory_that_is_too_deep_is_unfit(tmp_path, monkeypatch):
    deep = tmp_path / ("d" * 80)
    deep.mkdir()
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(deep))
    [found] = [f for f in examine(tmp_path) if f.name == "run directory"]
    assert found.verdict == "unfit"
    assert f"the limit is {SOCKET_PATH_BYTES_MAX}" in found.found


@pytest.mark.skipif(not Path("/dev/shm").is_dir(), reason="no /dev/shm")
def test_a_file_system_in_memory_is_unusual():
    assert finding("file system", Path("/dev/shm/x")).verdict == "unusual"


def test_the_checksum_in_use_is_named(tmp_path):
    from wal import checksum

    found = finding("checksum", tmp_path)
    assert found.found.startswith(checksum.active())
    assert "GB/s" in found.found


def test_a_check_that_breaks_is_unfit_and_says_how(tmp_path, monkeypatch):
    def broken(name, data_dir):
        raise OSError(38, "Function not implemented")

    monkeypatch.setitem(doctor.CHECKS, "ipc", broken)
    [found] = [f for f in examine(tmp_path) if f.name == "ipc"]
    assert found == Diagnosis("ipc", "unfit", "OSError: [Errno 38] Function not implemented")


@pytest.mark.long(1, core=True)
def test_the_verb_exits_with_4_on_an_unfit_machine(home, tmp_path, monkeypatch, capsys):
    assert main(["doctor", "--data", str(tmp_path), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["schema"] == "raftdeck.doctor/1"
    unfit = Diagnosis("prctl", "unfit", "not there", "another kernel")
    monkeypatch.setitem(doctor.CHECKS, "prctl", lambda name, data_dir: unfit)
    assert main(["doctor", "--data", str(tmp_path)]) == 4
    captured = capsys.readouterr()
    assert "not there" in captured.out
    assert "prctl: another kernel" in captured.err


@pytest.mark.long(3, core=True)
def test_doctor_runs_where_zmq_is_missing(tmp_path):
    """The one who needs a doctor may lack a library: it is named, not a traceback."""
    program = (
        "import sys; sys.modules['zmq'] = None; from dashboard.cli.main import main;"
        "sys.exit(main(['doctor', '--json']))"
    )
    from cluster.emulator.supervisor.children.environment import module_environment

    answer = subprocess.run(
        [sys.executable, "-P", "-c", program],
        env=module_environment(),
        capture_output=True,
        text=True,
        check=False,
    )
    assert answer.returncode == 4, answer.stderr
    checks = {check["name"]: check for check in json.loads(answer.stdout)["checks"]}
    assert checks["libraries"]["verdict"] == "unfit"
    assert "zmq" in checks["libraries"]["found"]
