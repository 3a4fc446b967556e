"""`raftdeck demo` as a person starts it: real processes, real faults, everything read back."""

import json
import signal
import subprocess
from pathlib import Path

import pytest

from cluster.emulator.recording.reader import Recording
from tests.support.children import child_process
from tests.support.commands import RAFTDECK, call_raftdeck
from tests.support.demo import processes_of, small_input
from tests.support.waiting import until

pytestmark = pytest.mark.process


def test_the_demo_loses_nothing_and_says_so_in_one_document(tmp_path: Path, home: Path) -> None:
    data = home / "data"
    command = [*RAFTDECK, "demo", "--headless", "--seconds", "5", "-n", "3", "--json", "--keep"]
    command += ["--input", str(small_input(tmp_path)), "--data", str(data)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=140, check=False)
    assert done.returncode == 0, done.stderr
    document = json.loads(done.stdout)
    assert document["schema"] == "raftdeck.test/1"
    assert document["verdict"] == "pass"
    assert document["ops"]["acked"] > 0
    assert document["ops"]["lost"] == document["ops"]["duplicated"] == 0
    kinds = [fault["kind"] for fault in document["faults"]]
    assert kinds == ["kill", "start", "pause", "resume", "disk-slow", "kill", "start"]
    assert "signal 9" in document["faults"][0]["proof"]
    assert [view["source"] for view in document["views"]] == ["leader", "n1", "n2", "n3"]
    assert len({view["sha256"] for view in document["views"]}) == 1
    assert (data / "n1" / "wal").is_dir()
    assert document["run_dir"] == str(data)
    assert done.stderr.rstrip().splitlines()[-1].endswith(f"raftdeck rm {data}")
    assert not processes_of(home)
    with Recording.open(data) as recording:
        events = recording.events()
    causes = [e.by for e in events if e.kind in ("killed", "frozen", "thawed")]
    assert causes[0] == "step 1/7 kill leader"
    assert set(causes) == {
        "step 1/7 kill leader", "step 3/7 pause follower", "step 4/7 resume frozen",
        "step 6/7 kill minority",
    }  # fmt: skip
    told = [event for event in events if event.kind == "mark"]
    assert len(told) == 8, "what each step did to the writes, and the verdict, are in the recording"
    assert all("next write acked in" in event.effect for event in told[:7])
    assert told[-1].effect.startswith(f"PASS: {document['ops']['acked']:,} acked, 0 lost")
    report = data / "demo-run" / "report.html"
    assert f"report: {report}" in done.stderr
    assert "kill -9 of the leader" in report.read_text()
    assert {"no crash", "one leader per term"} <= {check["name"] for check in document["checks"]}
    assert call_raftdeck("check", report.parent).returncode == 0
    assert call_raftdeck("rm", data, "--yes").returncode == 0
    assert not data.exists()


@pytest.mark.long(3)
def test_ctrl_c_ends_the_demo_and_its_cluster_and_removes_its_data(
    tmp_path: Path, home: Path
) -> None:
    data = home / "data"
    command = [*RAFTDECK, "demo", "--seconds", "60", "-n", "3", "--data", str(data)]
    command += ["--input", str(small_input(tmp_path))]
    with child_process(command, stderr=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as demo:
        assert demo.stderr is not None
        lines = []
        for line in demo.stderr:
            lines.append(line)
            if "nodes are up" in line:
                break
        assert len(processes_of(home)) >= 5, "the demo, its supervisor and three nodes are seen"
        demo.send_signal(signal.SIGINT)
        rest = demo.stderr.read()
        assert demo.wait(60) == 130, lines
    assert "removed the demo's data" in rest
    assert not data.exists()
    until(lambda: not processes_of(home))


@pytest.mark.long(100)
@pytest.mark.timeout(400)
def test_a_slow_demo_passes_with_few_puts_and_an_election_of_seconds(home: Path) -> None:
    command = [*RAFTDECK, "demo", "--slow", "--seconds", "30", "--json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=380, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    document = json.loads(done.stdout)
    assert 0 < document["ops"]["acked"] < document["seconds"]
    assert document["faults"][0]["next_write_ms"] > 2_000


def test_a_wrong_input_is_a_clear_usage_error(tmp_path: Path) -> None:
    done = call_raftdeck("demo", "--input", str(tmp_path / "absent"))
    assert done.returncode == 2
    assert "no such file" in done.stderr
    assert "Traceback" not in done.stderr


def test_the_demo_refuses_a_directory_that_holds_something(tmp_path: Path) -> None:
    (tmp_path / "mine.txt").write_text("precious")
    done = call_raftdeck("demo", "--data", str(tmp_path))
    assert done.returncode == 2
    assert "not empty" in done.stderr
    assert (tmp_path / "mine.txt").read_text() == "precious"
