"""Go and Java clients get the same verdicts on the ports and on the real servers while leaders die."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.commands import run_raftdeck
from tests.support.pinned import GO_CLIENTS, java_classpath, offline_go

pytestmark = [pytest.mark.process, pytest.mark.long(100)]

HERE = Path(__file__).parent
STREAMS_LEADERS = [
    "leader:counter-counts-changelog/0",
    "coordinator:counter",
    "leader:counter-words-repartition/1",
]
RIGHT = [
    ("etcd", "go etcd lock", ["leader"] * 3),
    ("etcd", "go etcd election", ["leader"] * 3),
    (
        "kafka",
        "go franz committed",
        ["leader:invoices/0", "coordinator:billing", "coordinator:copier"],
    ),
    ("kafka", "java Orders wait", ["leader:orders/0", "coordinator:billing"]),
    ("kafka", "java Counts", STREAMS_LEADERS),
]
# Two of these mistakes show only if the leader dies during a certain call. The first violation ends the run.
WRONG = [
    ("etcd", "go etcd unchecked-lock", ["leader"] * 30, "a worker acted out of turn"),
    ("kafka", "go franz uncommitted", ["leader:invoices/0"], "a second invoice"),
    ("kafka", "java Orders resend", ["leader:orders/0"] * 10, "expected one"),
]


def named(cases):
    return [pytest.param(*case, id=case[1].replace(" ", "-")) for case in cases]


@pytest.fixture(scope="module")
def go(tmp_path_factory):
    built = tmp_path_factory.mktemp("go")
    command = ["go", "build", "-ldflags=-s -w", "-o", built, "./..."]
    subprocess.run(command, cwd=GO_CLIENTS, env=os.environ | offline_go(GO_CLIENTS), check=True)
    return lambda name: [built / name]


@pytest.fixture(scope="module")
def java(tmp_path_factory):
    built, jars = tmp_path_factory.mktemp("java"), java_classpath()
    subprocess.run(["javac", "-cp", jars, "-d", built, *HERE.glob("java/*.java")], check=True)
    flags = [
        "-XX:TieredStopAtLevel=1",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
        f"-Djava.io.tmpdir={built}",
    ]
    return lambda name: ["java", *flags, "-cp", f"{built}{os.pathsep}{jars}", name]


@pytest.fixture(params=["port", "server"])
def cluster_flags(request, system):
    if request.param == "port":
        return [f"--{system}"]
    request.getfixturevalue(f"pinned_{system}")
    return ["--server", system]


@pytest.fixture
def run(request, cluster_flags, home):
    def run(program, victims):
        language, name, *arguments = program.split()
        command = [*request.getfixturevalue(language)(name), *arguments]
        killer = [sys.executable, HERE / "kill_leaders.py", ",".join(victims)]
        done = run_raftdeck(
            "run", *cluster_flags, "--", *killer, *command, cwd=home, stderr=subprocess.STDOUT
        )
        print(done.stdout)
        return done

    return run


@pytest.mark.parametrize(("system", "program", "victims"), named(RIGHT))
def test_a_right_program_passes(run, program, victims):
    done = run(program, victims)
    assert done.returncode == 0
    assert f"node kill ({len(victims)})" in done.stdout


@pytest.mark.parametrize(("system", "program", "victims", "violation"), named(WRONG))
def test_a_wrong_program_fails(run, program, victims, violation):
    done = run(program, victims)
    assert done.returncode == 1
    assert f"violation: {violation}" in done.stdout
