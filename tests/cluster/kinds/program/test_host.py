"""Real clusters of a guest that does what the test tells it."""

import os
import signal
import time
from pathlib import Path

import psutil
import pytest

from cluster.common.exits import CommandError, UsageError
from cluster.emulator.faults.guests import refusal
from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, prepare_data_dir
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.maelstrom.client import NodeDownError
from tests.support.puppets import PUPPET, look, running, tell
from tests.support.waiting import has_ended, until

ECHO = {"type": "echo"}
INIT_OK = '{"src":"n0","dest":"c0","body":{"type":"init_ok","in_reply_to":1}}'


def ask(client, node, dest, **body):
    return client.call(node, {"type": "ask", "dest": dest, "body": body}, timeout_s=30)["answer"]


def script(tmp_path, text):
    path = tmp_path / "node.sh"
    path.write_text(text)
    path.chmod(0o755)
    return [path]


def test_a_missing_file_or_run_bit_is_named(tmp_path):
    with pytest.raises(UsageError, match="no such file"):
        NodeProgram.of_guest([tmp_path / "node.py"])
    (tmp_path / "node.py").touch()
    with pytest.raises(UsageError, match=r"chmod \+x"):
        NodeProgram.of_guest([tmp_path / "node.py"])


def test_go_source_is_answered_with_the_command_that_builds_it(tmp_path):
    (tmp_path / "my_raft.go").touch()
    with pytest.raises(UsageError, match="go build"):
        NodeProgram.of_guest([tmp_path / "my_raft.go"])


def test_a_data_directory_of_guests_needs_its_program_again(tmp_path):
    spec = prepare_data_dir(ClusterSpec("g", tmp_path, 25, guests=True))
    with pytest.raises(UsageError, match="--bin"):
        LocalCluster.launch(spec)
    with pytest.raises(UsageError, match="--bin"):
        prepare_data_dir(ClusterSpec("g", tmp_path))


def test_every_fault_of_links_and_disks_is_allowed():
    assert refusal("net-step")  # it is no fault, and needs the timers of the nodes
    refused = {x.group for x in ACTIONS if refusal(x.name) and x.name != "net-step"}
    assert refused == {"node", "clock", "client", "file"}


@pytest.mark.process
def test_guests_talk_to_each_other_to_clients_and_to_services(tmp_path, monkeypatch):
    for name in ("node.py", "cluster.py"):
        (tmp_path / name).write_text("raise SystemExit('the wrong module')")
    monkeypatch.chdir(tmp_path)
    with running(tmp_path, 2) as (cluster, client):
        seen = look(client, 2)
        assert (seen["init"]["node_id"], seen["init"]["node_ids"]) == ("n0", ["n0", "n1"])
        assert seen["cwd"] == str(tmp_path)
        assert client.call(1, {"type": "forward", "dest": "n0"}, name="c7")["by"] == "n0"
        ask(client, 1, "lin-kv", type="write", key=1, value=[2])
        assert ask(client, 2, "lin-kv", type="read", key=1)["value"] == [2]
        report = cluster.guest_report()
        assert (report.client_messages, report.server_messages) == (9, 4)
        assert report.used_links == ((1, 2),)

        cluster.net.isolate("n0")
        with pytest.raises(TimeoutError):
            client.call(1, {"type": "forward", "dest": "n0"}, timeout_s=0.2)
        look(client, 1)  # by its answer, n1 has forwarded the request
        assert ask(client, 2, "lin-tso", type="ts")["ts"] == 0
        cluster.net.heal("all")
        assert cluster.faults()[0].strikes == 1

        with pytest.raises(CommandError, match="no node has sent a status"):
            cluster.node.kill("leader")
        for term in (1, 1, 2):
            tell(client, 1, "raftdeck", type="status", role="leader", term=term, commit=7)
        assert cluster.frame().node(1).group().commit == 7
        for commit in (8, 9, 8, 10):
            tell(client, 1, "raftdeck", type="status", role="leader", term=2, commit=commit)
        with pytest.raises(UsageError, match="machine's clock"):
            cluster.clock.jump("leader")
        assert cluster.node.kill("leader").nodes == (1,)
        with pytest.raises(NodeDownError):
            client.call(1, ECHO)
        report = cluster.guest_report()
        assert [(one.node, one.term) for one in report.statuses] == [(1, 1), (1, 2)]
        assert [one.text for one in report.breaches] == ["the commit index of n1 fell from 9 to 8"]
        assert not report.mistakes
    assert not any(b"puppet" in p.read_bytes() for p in (tmp_path / "data").glob("*.json"))


@pytest.mark.long(3, core=True)
def test_messages_are_held_delivered_dropped_and_recorded(tmp_path):
    with running(tmp_path, 2, latency_ms=50) as (cluster, client):
        began = time.monotonic()
        ask(client, 1, "n0", type="echo")
        ask(client, 1, "lin-tso", type="ts")
        assert time.monotonic() - began >= 0.2
        ask(client, 1, "n0", type="echo", more_than_a_socket_holds="x" * (4 << 20))
        cluster.messages(watch_s=60)
        assert "timers" in cluster.net.hold("all").notes[-1]
        for note in "abc":
            tell(client, 1, "n0", type="note", note=note)
        cluster.net.drop("n1", messages="type:note")
        cluster.net.deliver("n1")
        assert until(lambda: look(client, 2)["seen"]) == ["b"]
        fates = ["dropped", "delivered", "held"]
        until(lambda: [one.fate for one in cluster.messages() if one.kind == "note"] == fates)
        assert any("n1 gets from c" in record.text for record in cluster.messages())
        tell(client, 1, "raftdeck", type="status", role="leader", term=1)
        until(lambda: "status" in {record.kind for record in cluster.messages()})
        cluster.net.release("all")
        for verb in ("corrupt", "loss", "duplicate"):
            cluster.act(f"net-{verb}", "all", odds=100, messages="type:note")
            tell(client, 1, "n0", type="note", note=verb)
            cluster.net.heal("all")
        until(lambda: look(client, 2)["seen"] == ["b", "c", "duplicate", "duplicate"])
        assert all(fault.strikes for fault in cluster.faults())


@pytest.mark.long(3, core=True)
def test_a_power_cut_keeps_what_was_synced_and_the_directory(tmp_path):
    with running(tmp_path, power_loss=True) as (cluster, client):
        (Path(look(client, 1)["files"]) / "vote").write_text("n0")
        assert ask(client, 1, "wal", type="append", entries=[1, {"a": 2}, 3])["last"] == 3
        assert ask(client, 1, "wal", type="truncate", **{"from": 3})["last"] == 2
        assert ask(client, 1, "wal", type="append")["code"] == 12
        ask(client, 1, "wal", type="sync")
        assert cluster.frame().node(1).snapshot.wal.sync_entries == (0, 0, 1)
        cluster.disk.stall("n1")
        ask(client, 1, "wal", type="append", entries=["not synced"])
        waiting = client.submit(1, {"type": "ask", "dest": "wal", "body": {"type": "sync"}})
        until(lambda: cluster.frame().node(1).snapshot.wal.fault_bites)
        assert client.call(1, ECHO)
        assert not waiting.done()
        cluster.disk.powercut("n1", seed=1)
        cluster.node.start("n1")
        assert ask(client, 1, "wal", type="read")["entries"] == [1, {"a": 2}]
        assert (Path(look(client, 1)["files"]) / "vote").read_text() == "n0"

        ask(client, 1, "wal", type="append", entries=[4])
        cluster.file.wipe("n1")
        cluster.file.heal("n1")
        assert "refused" in cluster.faults()[-1].proof
        assert ask(client, 1, "wal", type="read", **{"from": 3})["entries"] == [4]
        cluster.disk.fail("n1")
        tell_sync = {"type": "tell", "dest": "wal", "body": {"type": "sync"}}
        client.submit(1, tell_sync)
        cluster.wait_for(lambda frame: frame.node(1).process.exit_code == 74)


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("mistake", "words"),
    [("crash", "exited with code 1"), ("flush", "flush stdout"), ("newline", "without a newline")],
)
def test_a_guest_that_does_not_start_is_explained(tmp_path, monkeypatch, mistake, words):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    with (
        pytest.raises(CommandError, match=rf"(?s){words}.*stderr:\n  puppet starts"),
        running(tmp_path, command=[*PUPPET, mistake], init_timeout_s=2),
    ):
        pass


@pytest.mark.long(3)
def test_a_guest_that_flushes_only_init_ok_is_explained(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    with running(tmp_path, 1, [*PUPPET, "later-flush"], init_timeout_s=3) as (cluster, client):
        client.submit(1, ECHO)
        (mistake,) = until(lambda: cluster.guest_report().mistakes)
        assert (mistake.kind, "flush stdout" in mistake.text) == ("silent", True)


@pytest.mark.long(3)
def test_a_script_without_an_interpreter_is_explained(tmp_path):
    with pytest.raises(CommandError, match="#!"), running(tmp_path, 1, script(tmp_path, "pass")):
        pass


@pytest.mark.long(3)
def test_the_mistakes_of_a_running_guest_are_reported(tmp_path):
    with running(tmp_path) as (cluster, client):
        for _ in range(5):
            client.call(1, {"type": "write", "text": "debug"})
        tell(client, 1, "n7", type="vote")
        tell(client, 1, "c1", type="read_ok")
        tell(client, 1, "raftdeck", type="status", role="king", term=1)
        client.call(1, {"type": "run", "code": "send('me', 'wal', {'type': 'sync', 'msg_id': 1})"})
        client.call(1, {"type": "block"})
        for _ in range(20):
            client.submit(1, {"type": "echo", "echo": "x" * (1 << 20)})
            until(lambda: cluster.frame().node(1).fresh)
        until(lambda: cluster.guest_report().dropped_messages)
        cluster.node.restart("n1")
        client.submit(1, {"type": "write", "text": "x" * 1024, "times": 9 * 1024})
        cluster.wait_for("down=1")
        mistakes = cluster.guest_report().mistakes
        kinds = [one.kind for one in mistakes]
        assert list(dict.fromkeys(kinds)) == [
            "output",
            "dest",
            "reply",
            "status",
            "envelope",
            "unread",
            "line",
        ]
        assert kinds.count("output") == 3
        assert {one.stderr for one in mistakes} == {("puppet starts",)}
        assert sum(event.kind == "mistake" for event in cluster.events()) == len(mistakes)


@pytest.mark.long(3)
@pytest.mark.alone
def test_a_flood_is_reported_and_its_host_still_answers(tmp_path):
    line = '{"src":"n0","dest":"n0","body":{"type":"noise"}}'
    flood = script(tmp_path, f"#!/bin/sh\nread init\necho '{INIT_OK}'\nyes '{line}'\n")
    with running(tmp_path, command=flood) as (cluster, _):
        assert until(lambda: cluster.guest_report().mistakes)[0].kind in ("flood", "unread")
        cluster.wait_for(lambda frame: frame.node(1).fresh)


@pytest.mark.long(3)
@pytest.mark.parametrize("victim", ["host", "supervisor", "cluster"])
@pytest.mark.linux
def test_a_wrappers_children_freeze_and_end_with_their_node(tmp_path, victim):
    text = (
        "#!/bin/sh\ntrap '' TERM\nsleep 99 &\nsetsid sleep 99 &\n(setsid sleep 99 &)\n(true &)\n"
        f"timeout 99 {' '.join(PUPPET)}\n"
    )
    with running(tmp_path, command=script(tmp_path, text)) as (cluster, _):
        host = psutil.Process(cluster.frame().node(1).process.pid)
        until(lambda: len(host.children(recursive=True)) == 6)  # `true` leaves no zombie
        family = host.children(recursive=True)
        cluster.node.pause("n1")
        until(lambda: {one.status() for one in family} == {psutil.STATUS_STOPPED})
        if victim == "cluster":
            cluster.down()
        else:
            os.kill(host.pid if victim == "host" else cluster.supervisor_pid, signal.SIGKILL)
        until(lambda: all(map(has_ended, [host, *family])))


@pytest.mark.long(3)
def test_a_young_process_group_ends_with_a_killed_host(tmp_path):
    with running(tmp_path) as (cluster, client):
        host = psutil.Process(cluster.frame().node(1).process.pid)
        code = "import subprocess; subprocess.Popen(['sleep', '99'], process_group=0)"
        client.call(1, {"type": "run", "code": code})
        family = host.children(recursive=True)
        host.kill()
        until(lambda: all(map(has_ended, family)))


@pytest.mark.long(3)
def test_a_wrapper_that_kills_its_group_does_not_hide_a_crash(tmp_path):
    wrapper = script(tmp_path, f"#!/bin/sh\ntrap '' TERM\n{' '.join(PUPPET)}\nkill 0\nsleep 0.2\n")
    with running(tmp_path, command=wrapper) as (cluster, client):
        client.submit(
            1, {"type": "run", "code": "print(*range(20), sep='\\n', file=sys.stderr); 1/0"}
        )
        assert cluster.wait_for("down=1").node(1).process.exit_code == 70
        (mistake,) = cluster.guest_report().mistakes
        assert mistake.stderr[0] == "puppet starts"
        assert "ZeroDivisionError" in str(mistake)


@pytest.mark.long(3)
def test_a_program_may_start_a_session_of_its_own(tmp_path):
    with running(tmp_path, command=["setsid", *PUPPET]) as (cluster, client):
        assert client.call(1, ECHO)
        assert not cluster.guest_report().mistakes


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("verb", "code", "words"),
    [("descriptors", "os.pipe()", "open files"), ("memory", "bytes(1 << 26)", "MemoryError")],
)
def test_a_shortage_strikes_the_program_and_is_not_its_mistake(tmp_path, verb, code, words):
    with running(tmp_path) as (cluster, client):
        cluster.act(verb, "n1", for_ms=60_000)
        client.submit(1, {"type": "run", "code": code})
        until(lambda: cluster.faults()[0].strikes)
        cluster.wait_for("down=1")
        assert words in cluster.faults()[0].proof
        assert not cluster.guest_report().mistakes


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("command", "words"),
    [
        (f"echo '{INIT_OK.replace('c0', 'n0')}'", "the src of the request"),
        ("exec >&-", "closed or redirected its stdout"),
    ],
)
def test_a_misdirected_init_ok_is_explained(tmp_path, command, words):
    node = script(tmp_path, f"#!/bin/sh\nread init\n{command}\nsleep 99\n")
    with pytest.raises(CommandError, match=words), running(tmp_path, 1, node, init_timeout_s=1):
        pass


@pytest.mark.long(3)
def test_a_shell_can_write_to_dev_stderr_without_losing_earlier_lines(tmp_path):
    text = f"#!/bin/sh\nread init\necho '{INIT_OK}'\nread go\n"
    text += "echo first >&2\necho second >/dev/stderr\necho third >/dev/stderr\nexit 1\n"
    with running(tmp_path, command=script(tmp_path, text)) as (cluster, client):
        client.submit(1, ECHO)
        (mistake,) = until(lambda: cluster.guest_report().mistakes)
        assert mistake.stderr == ("first", "second", "third")


@pytest.mark.long(3)
@pytest.mark.alone  # a flood is a rate, which a starved host does not reach
def test_a_flood_of_messages_that_are_dropped_is_reported(tmp_path):
    line = '{"src":"n0","dest":"c1","body":{"type":"noise"}}'
    flood = script(tmp_path, f"#!/bin/sh\nread init\necho '{INIT_OK}'\nyes '{line}'\n")
    with running(tmp_path, command=flood) as (cluster, _):
        until(lambda: {one.kind for one in cluster.guest_report().mistakes} == {"reply", "flood"})
