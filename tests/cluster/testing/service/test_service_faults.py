"""`LocalCluster.service` in an ordinary test, and the faults that name its requests."""

import asyncio
import base64
import json
import math
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path
from urllib.request import urlopen

import psutil
import pytest

from cluster.common.exits import OperationFailedError, UsageError
from cluster.common.files.copies import CopyTable, Entry, Incarnation, ServiceFiles, Sighting
from cluster.testing.chaos.evidence.record import REPORT
from cluster.testing.fixture import Deck, VerdictError
from cluster.testing.service.dead_leases import DeadLeases
from tests.support.children import child_process
from tests.support.paths import ROOT
from tests.support.waiting import has_ended, until

pytestmark = pytest.mark.process

PROGRAM = """
import base64, http.client, json, os, signal, sys, time

copy = os.environ["RAFTDECK_COPY"]

def call(path, **fields):
    connection = http.client.HTTPConnection(os.environ["ETCD_ENDPOINTS"].split(",")[0], timeout=60)
    connection.request("POST", f"/v3/{path}", json.dumps(fields))
    return json.load(connection.getresponse())

def note(word):
    print(word, "<b>", flush=True)
    with open(sys.argv[1], "a") as notes:
        notes.write(f"{copy}:{word} ")

def on_term(*_):
    note("term")
    sys.exit(0)

signal.signal(signal.SIGTERM, on_term)
time.sleep(int(copy) - 1)
if "kvs" in call("kv/range", key="YQ=="):
    note("found")
else:
    lease = call("lease/grant", TTL=600)["ID"] if "lease" in sys.argv else 0
    note(call("kv/put", key="YQ==", lease=lease).get("message", "put"))
signal.pause()
"""


def call(etcd, path, **fields):
    url = f"http://{etcd.etcd_endpoints()[1]}/v3/{path}"
    with urlopen(url, json.dumps(fields).encode(), timeout=60) as reply:
        return json.load(reply)


@pytest.fixture
def deck(tmp_path):
    return Deck(tmp_path / "out")


@pytest.fixture
def etcd(deck):
    with deck.etcd(1) as cluster:
        yield cluster


@pytest.fixture
def notes(tmp_path):
    (tmp_path / "notes").touch()
    return lambda: (tmp_path / "notes").read_text().split()


@pytest.fixture
def program(tmp_path):
    """A shell is its parent, because the requests of a service's children count too."""
    (tmp_path / "program.py").write_text(PROGRAM)
    return [
        "sh",
        "-c",
        '"$@"; exit',
        "sh",
        sys.executable,
        "-S",
        tmp_path / "program.py",
        tmp_path / "notes",
    ]


def test_a_copy_that_is_killed_at_a_request_starts_again_and_the_report_shows_it(
    deck, program, notes
):
    with deck.etcd(1) as etcd:
        etcd.client.crash("all", "Put", applied=True)
        with etcd.service(program):
            until(notes)
    assert notes() == ["1:found", "1:term"]
    (copy,) = deck.results[0].evidence.copies
    assert ["signal 9" in incarnation.ending for incarnation in copy.incarnations] == [True, False]
    page = (deck.results[0].directory / REPORT).read_text()
    assert "found &lt;b&gt;" in page
    assert "Put a: client crash n1 Put --applied" in page


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("verb", "options", "expected"),
    [
        ("crash", {}, "1:put 1:term"),
        ("stop", {"applied": True}, "1:term 1:found 1:term"),
    ],
)
def test_a_signal_comes_while_the_request_is_in_flight(
    etcd, program, notes, *, verb, options, expected
):
    getattr(etcd.client, verb)("all", "Put", **options)
    with etcd.service(program):
        pass  # the end of the block waits for the fault, and for the restart
    assert notes() == expected.split()
    assert call(etcd, "kv/range", key="YQ==")["kvs"][0]["version"] == "1"


@pytest.mark.long(10)
def test_a_held_request_is_overtaken_by_a_copy_that_starts_a_second_later(etcd, program, notes):
    etcd.client.race("all", "Put", copy=1)
    with etcd.service(program, copies=2):
        pass
    assert notes()[:2] == ["2:put", "1:put"]


@pytest.mark.long(10)
def test_a_paused_copy_stands_still_and_loses_only_its_own_lease(etcd, program, notes):
    own = call(etcd, "lease/grant", TTL=600)["ID"]
    etcd.client.pause("all", "Put", copy=1, quiet=3)
    with etcd.service([*program, "lease"], copies=2):
        family = psutil.Process().children
        until(lambda: sum(x.status() == psutil.STATUS_STOPPED for x in family(recursive=True)) == 2)
        assert "1:put" not in notes()
    assert [x[0] for x in notes()[:2]] == ["2", "1"]
    assert call(etcd, "lease/timetolive", ID=own)["grantedTTL"] == "600"
    assert any(x.action == "client-expire-lease" and x.strikes == 1 for x in etcd.faults())


@pytest.mark.long(10)
def test_the_requests_of_the_test_get_no_fault_while_a_service_runs(etcd, program, notes):
    other = base64.b64encode(b"other").decode()
    etcd.client.fail("all", "Put", error="UNAVAILABLE", times=0, seconds=600)
    with etcd.service(program):
        until(notes)
        call(etcd, "kv/put", key=other)
    assert "injected" in notes()
    with pytest.raises(OSError, match="503") as raised:
        call(etcd, "kv/put", key=other)
    raised.value.close()


@pytest.mark.long(10)
def test_a_service_that_keeps_crashing_interrupts_the_test_with_its_last_output(etcd):
    words = "copy 1 keeps crashing: it exited with 7\n.*copy 1: no table"
    with pytest.raises(OperationFailedError, match=words), etcd.service("echo no table; exit 7"):
        threading.Event().wait(200)


@pytest.mark.long(10)
def test_it_also_interrupts_an_event_loop_and_leaves_the_signal_as_it_was(deck):
    async def wait(etcd):
        async with etcd.service("exit 7"):
            await asyncio.Event().wait()

    with pytest.raises(OperationFailedError, match="keeps crashing"), deck.etcd(1) as etcd:
        asyncio.run(wait(etcd))
    assert signal.getsignal(signal.SIGUSR2) is signal.SIG_DFL


@pytest.mark.long(10)
def test_an_outage_keeps_only_the_service_from_the_nodes(etcd, program, notes):
    etcd.client.before("all", "Put", "cut")
    with etcd.service(program):
        until(lambda: call(etcd, "kv/range", key="YQ==").get("kvs"))
    assert notes() == ["1:put", "1:term"]
    assert any(x.action == "client-cut" and x.strikes for x in etcd.faults())


@pytest.mark.long(10)
def test_a_dead_copys_lease_expires_early_but_only_after_its_successor_has_called(etcd):
    dead, alive = (int(call(etcd, "lease/grant", TTL=100)["ID"]) for _ in "ab")
    files, clock, looks = ServiceFiles(etcd.run_dir), [0.0], []
    successor, other = Incarnation(1, 3), Incarnation(2, 2)
    files.publish(CopyTable((Entry(successor, 0, is_running=False), Entry(other, os.getpid()))))
    files.add(Sighting(Incarnation(1, 1), dead, 100))
    files.add(Sighting(other, alive, 100))

    def now():
        looks.append(clock[0])
        return clock[0]

    def advance(to_s):
        clock[0], seen = to_s, len(looks)
        until(lambda: len(looks) > seen + 4)

    with DeadLeases(files, etcd.endpoints(), now, calm_s=1) as leases:
        advance(0)
        advance(6)
        assert leases.gone_s()[1] == math.inf
        files.add(Sighting(successor))
        advance(6)
        clock[0] = 6 + 100 / 20
        until(lambda: leases.gone_s()[1] == 11)
    files.remove()
    assert [int(x["ID"]) for x in call(etcd, "lease/leases")["leases"]] == [alive]


@pytest.mark.long(30)
def test_a_paused_consumer_is_evicted_and_the_other_copy_takes_over(deck, tmp_path, monkeypatch):
    def role(name):
        return [
            sys.executable,
            ROOT / "tests/planted/services/on_kafka.py",
            name,
            "remember",
            "buggy",
        ]

    monkeypatch.chdir(tmp_path)
    with deck.kafka(1, realistic=False) as kafka:
        monkeypatch.setenv("KAFKA_BOOTSTRAP_SERVERS", kafka.kafka_bootstrap())
        subprocess.run(role("setup"), check=True)
        kafka.client.pause("all", "Fetch")
        with kafka.service(role("serve"), copies=2):
            until(lambda: not subprocess.run(role("until"), check=False).returncode)
        assert [x.strikes for x in kafka.faults() if x.action == "client-evict"] == [1]
    commits = [x for x in deck.results[0].evidence.requests if x.method == "OffsetCommit"]
    (paused,) = (x.copy for x in deck.results[0].evidence.requests if x.fault)
    assert (commits[0].copy, commits[0].is_ok) == (3 - paused, True)


@pytest.mark.long(10)
def test_a_crash_without_a_service_hits_nobody_and_says_why(deck):
    with pytest.raises(VerdictError, match="no service has run"), deck.etcd(1) as etcd:  # noqa: PT012
        etcd.client.crash("all", "Put")
        assert "header" in call(etcd, "kv/put", key="YQ==")


@pytest.mark.long(10)
def test_a_race_without_a_rival_does_not_count(deck, program):
    with pytest.raises(VerdictError, match="no race: no other copy"), deck.etcd(1) as etcd:  # noqa: PT012
        etcd.client.race("all", "Put")
        with etcd.service(program):
            pass


@pytest.mark.long(10)
def test_a_program_behind_a_wrapper_that_exits_at_sigterm_has_its_grace_period(
    etcd, program, notes, tmp_path
):
    slow = PROGRAM.replace('    note("term")', '    time.sleep(1.5)\n    note("term")')
    (tmp_path / "program.py").write_text(slow)
    etcd.client.stop("all", "Put", applied=True)
    with etcd.service(["sh", "-c", 'trap "exit 143" TERM; "$@" & wait', *program[3:]]):
        pass
    assert notes() == ["1:term", "1:found", "1:term"]


@pytest.mark.long(10)
def test_a_service_that_goes_into_the_background_is_told_so(etcd):
    with (
        pytest.raises(OperationFailedError, match="left sleep running"),
        etcd.service("sleep 600 &"),
    ):
        threading.Event().wait(200)


@pytest.mark.long(3)
def test_wrong_arguments_are_refused_at_once(etcd):
    with pytest.raises(UsageError, match="command not found"), etcd.service(["no-such-worker"]):
        pass
    with pytest.raises(UsageError, match="copies: from 1 to 16"), etcd.service("true", copies=0):
        pass
    with pytest.raises(TypeError, match="a list of words"):
        etcd.service(Path("worker"))


OWNER = """
import pathlib, sys, time
from cluster.testing.fixture import Deck

with Deck(pathlib.Path(sys.argv[1])).etcd(1) as etcd:
    etcd.client.pause("all", "Put", quiet=60)
    with etcd.service(["sh", "-c", '(setsid sleep 600 &); exec "$@"', "sh", *sys.argv[2:]], copies=2):
        time.sleep(600)
"""


@pytest.mark.long(10)
@pytest.mark.linux
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_no_process_survives_the_test_not_even_a_paused_one_or_a_daemon(
    tmp_path, program, notes, number
):
    command = [sys.executable, "-c", OWNER, tmp_path / "out", *program]
    with child_process(
        command, preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)
    ) as owner:
        until(notes)
        family = psutil.Process(owner.pid).children(recursive=True)
        assert sum(x.name() == "sleep" for x in family) == 2
        assert any(x.status() == psutil.STATUS_STOPPED for x in family)
        owner.send_signal(number)
        until(lambda: all(map(has_ended, family)))
