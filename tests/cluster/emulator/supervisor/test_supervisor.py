"""Process supervision, with a stub in place of the node (tests/planted/stub_node.py).

What is proved here is about processes, locks, sockets and frames; nothing about Raft.
"""

import os
import shlex
import signal
from collections import deque
from dataclasses import replace

import psutil
import pytest
import zmq

from cluster.common.exits import CommandError, Exit
from cluster.common.files.paths import control_path, frames_path, list_runs, run_dir_of
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.emulator.supervisor.control import AdminConnection, Control
from node.transport.admin import decode_reply, encode_request
from tests.support.laptop import suspended
from tests.support.paths import PLANTED
from tests.support.waiting import wait_until

pytestmark = pytest.mark.process


def launch(spec, module="stub_node", **options):
    """Launch a cluster of stubs, which do what their options say."""
    return LocalCluster.launch(spec, NodeProgram(module, (str(PLANTED),), options))


@pytest.fixture
def spec(home, tmp_path):
    """A cluster of the test's own, to be launched."""
    return ClusterSpec("deck", tmp_path / "data")


@pytest.fixture(scope="module")
def shared(module_home, tmp_path_factory):
    with launch(ClusterSpec("deck", tmp_path_factory.mktemp("shared"))) as cluster:
        cluster.wait_ready()
        yield cluster


@pytest.fixture
def cluster(shared):
    """The cluster that most tests share; every node runs again when a test is done with it."""
    yield shared
    states = {part.process.state for part in shared.frame().nodes}
    if ProcessState.FROZEN in states:
        shared.act("resume", "frozen")
    if states - {ProcessState.RUNNING, ProcessState.FROZEN}:
        shared.act("start", "down")
    shared.wait_ready()


def truth(cluster, node):
    return cluster.frame().node(node).process


def in_state(node, state):
    return lambda frame: frame.node(node).process.state is state


# --- what a frame says ----------------------------------------------------------------


@pytest.mark.long(10)
def test_a_frame_carries_process_truth_and_protocol_truth(cluster):
    frame = cluster.frame()
    assert (frame.name, frame.cluster_id, frame.groups) == ("deck", cluster.spec.cluster_id, 1)
    assert frame.supervisor_pid == cluster.supervisor_pid
    assert [part.node for part in frame.nodes] == [1, 2, 3]
    assert frame.leader() == 1
    for part in frame.nodes:
        assert part.process.state is ProcessState.RUNNING
        assert part.process.starts >= 1
        assert part.snapshot.pid == part.process.pid
        assert psutil.Process(part.process.pid).ppid() == cluster.supervisor_pid
        assert part.fresh


@pytest.mark.long(3)
def test_a_subscriber_gets_ten_frames_a_second_with_rates(cluster):
    """The stub counts 100 syncs and 1,000 entries a second of its life."""
    stream = cluster.stream()
    frames: deque[ClusterFrame] = deque(maxlen=15)
    try:
        while len(frames) < 15 or frames[-1].unix_ms - frames[0].unix_ms > 14 * 100 * 3:
            frame = stream.newest(30)  # a busy machine may be late now and then, not for ever
            assert frame is not None
            frames.append(frame)
    finally:
        stream.close()
    assert [f.sequence for f in frames] == sorted({f.sequence for f in frames})
    last = frames[-1].node(2)
    rates = last.rates
    assert rates is not None
    assert rates.fsyncs_per_s == pytest.approx(100, rel=0.2)
    assert rates.entries_per_fsync == pytest.approx(10, rel=0.2)
    assert last.process.cpu_percent is not None
    assert (last.process.rss_bytes or 0) > 1 << 20


@pytest.mark.long(1)
def test_events_are_numbered_and_name_their_cause(cluster):
    cluster.act("kill", "n2")
    cluster.act("start", "n2")
    events = cluster.events()
    assert [event.sequence for event in events] == list(range(1, len(events) + 1))
    seen = [(event.kind, event.node, event.cause) for event in events]
    assert seen.index(("started", 1, "system")) < seen.index(("leader", 1, "system"))
    assert seen[-2:] == [("killed", 2, "user"), ("started", 2, "user")]
    assert cluster.events(since=events[-2].sequence) == events[-1:]


@pytest.mark.long(1)
def test_events_tell_what_they_did_and_which_step_of_a_scenario_wanted_it(cluster):
    with cluster.as_step("2: kill the leader"):
        cluster.act("kill", "leader")
    cluster.act("start", "n1")
    killed, started = cluster.events()[-2:]
    assert (killed.step, killed.effect) == ("2: kill the leader", "exit -9 · leader lost")
    assert (started.step, started.effect) == ("", "")
    with (
        pytest.raises(CommandError, match="at most 80 characters") as caught,
        cluster.as_step("x" * 81),
    ):
        cluster.act("kill", "n2")
    assert caught.value.exit_code is Exit.USAGE


@pytest.mark.long(1)
def test_the_start_at_the_end_of_a_fault_belongs_to_the_step_of_that_fault(cluster):
    with cluster.as_step("2: kill for a while"):
        cluster.node.kill("n1", seconds=0.5)
    cluster.wait_for(lambda frame: not frame.faults, 60)
    started = [event for event in cluster.events() if event.kind == "started"][-1]
    assert (started.node, started.by) == (1, "step 2: kill for a while")


@pytest.mark.long(1)
def test_a_mark_is_an_event_with_its_words_its_effect_and_its_step(cluster):
    with cluster.as_step("3/6 kill leader"):
        marked = cluster.mark("n1 measured", "next write acked after 121 ms")
    mine = cluster.mark("x" * 900)
    assert cluster.events()[-2:] == (marked, mine)
    assert (marked.kind, marked.cause, marked.node) == ("mark", "user", None)
    assert (marked.step, marked.effect) == ("3/6 kill leader", "next write acked after 121 ms")
    assert (len(mine.text), mine.by) == (900, "you")
    with pytest.raises(CommandError, match="text: expected a string of at most"):
        cluster.mark("x" * 2_000)


@pytest.mark.long(3)
def test_the_end_of_one_subscription_does_not_silence_another(cluster):
    """XPUB tells of each topic's last subscriber; there may be others, of other topics."""
    with zmq.Context() as context, context.socket(zmq.SUB) as stranger:
        stranger.connect(f"ipc://{frames_path(run_dir_of('deck'))}")
        stream = cluster.stream()
        try:
            stranger.subscribe(b"")
            assert stranger.poll(5_000)
            assert stream.newest(5) is not None
            stranger.unsubscribe(b"")
            numbers = [frame.sequence for _ in range(20) if (frame := stream.newest(5))]
        finally:
            stream.close()
    assert len(numbers) == 20
    # At one poll a second, the frames of two seconds are two.
    assert numbers[-1] - numbers[0] <= 40


# --- what nobody honest sends ---------------------------------------------------------


def ask(frames: list[bytes]) -> None:
    """Send requests to the supervisor; return when the last of them has been read."""
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger = 0
        socket.connect(f"ipc://{control_path(run_dir_of('deck'))}")
        for frame in frames:
            socket.send(frame)
        socket.send(encode_request(99, "hello"))
        while socket.poll(5_000):
            if decode_reply(socket.recv()).number == 99:
                return
    raise AssertionError("the supervisor does not answer")


def hello(cluster):
    """What the supervisor counts on its control socket."""
    with Control(cluster.run_dir) as control:
        return control.greet().control


DEEP_LIST = b"\x91" * 1_010 + b"\xc0"


@pytest.mark.long(1)
@pytest.mark.parametrize(
    "request_",
    [
        pytest.param(b"\x94\x01\x07\xa3act\x81\xa6action" + DEEP_LIST, id="action"),
        pytest.param(b"\x94\x01\x07\xa3act\x81\xa8selector" + DEEP_LIST, id="selector"),
        pytest.param(b"\x94\x01\x07\xa6events\x81\xa5since" + DEEP_LIST, id="since"),
    ],
)
def test_an_argument_too_deep_to_be_written_down_is_refused(cluster, request_):
    """A RecursionError would end the supervisor, and every node with it."""
    before = hello(cluster)
    ask([request_])
    after = hello(cluster)
    assert after.refused == before.refused + 1
    assert after.malformed == before.malformed


@pytest.mark.long(1)
def test_every_frame_that_is_no_request_is_counted(cluster):
    before = hello(cluster)
    ask([b"", b"\x94", encode_request(1, "x" * 65), encode_request(2, "nothing"), b"\xc1" * 100])
    after = hello(cluster)
    assert after.malformed == before.malformed + 4
    assert after.refused == before.refused + 1
    assert after.frames_in == before.frames_in + 7, "with two that said hello"


# --- actions --------------------------------------------------------------------------


@pytest.mark.long(3)
def test_a_killed_node_is_dead_on_return_and_until_it_is_started(cluster):
    before, starts = truth(cluster, 1).pid, truth(cluster, 1).starts
    result = cluster.act("kill", "leader")
    assert (result.nodes, result.states) == ((1,), {"n1": "killed"})
    assert before is not None
    assert not psutil.pid_exists(before)
    killed = cluster.frame().node(1)
    assert (killed.process.signal, killed.process.cause) == (signal.SIGKILL, "user")
    assert (killed.process.pid, killed.snapshot) == (None, None)
    stream = cluster.stream()
    for _ in range(12):  # longer than a round of the supervisor's slowest polling
        assert stream.newest(5).node(1).process.state is ProcessState.KILLED
    stream.close()
    assert cluster.act("start", "n1").states == {"n1": "running"}
    after = truth(cluster, 1)
    assert after.pid != before
    assert after.starts == starts + 1


@pytest.mark.long(3)
def test_an_unexpected_end_is_called_a_crash(cluster):
    os.kill(truth(cluster, 2).pid, signal.SIGKILL)
    frame = cluster.wait_for(in_state(2, ProcessState.CRASHED), 60)
    process = frame.node(2).process
    assert (process.signal, process.cause) == (signal.SIGKILL, "system")
    assert "n2 crashed (signal SIGKILL)" in frame.events[-1].text
    assert frame.events[-1].cause == "system"


@pytest.mark.long(3)
def test_a_node_that_ends_by_itself_is_not_said_to_be_stopped_by_a_person(cluster):
    os.kill(truth(cluster, 2).pid, signal.SIGTERM)
    frame = cluster.wait_for(in_state(2, ProcessState.STOPPED), 60)
    assert frame.node(2).process.cause == "system"


@pytest.mark.long(1)
def test_a_paused_node_is_frozen_for_the_kernel_too(cluster):
    pid = truth(cluster, 2).pid
    assert cluster.act("pause", "n2").states == {"n2": "frozen"}
    assert psutil.Process(pid).status() == psutil.STATUS_STOPPED
    assert cluster.frame().node(2).process.cause == "user"
    cluster.act("resume", "frozen")
    assert psutil.Process(pid).status() != psutil.STATUS_STOPPED
    assert truth(cluster, 2).state is ProcessState.RUNNING


@pytest.mark.long(1)
def test_a_freeze_from_outside_is_seen_and_not_blamed_on_the_user(cluster):
    os.kill(truth(cluster, 3).pid, signal.SIGSTOP)
    frame = cluster.wait_for(in_state(3, ProcessState.FROZEN), 60)
    assert frame.node(3).process.cause == "system"
    assert not frame.node(3).fresh


@pytest.mark.long(3)
def test_a_frozen_node_can_be_stopped_cleanly(cluster):
    cluster.act("pause", "n2")
    assert cluster.act("stop", "n2").states == {"n2": "stopped"}
    assert cluster.frame().node(2).process.exit_code == 0


@pytest.mark.long(3)
def test_a_node_that_does_not_stop_is_killed_after_the_timeout(spec):
    with launch(replace(spec, stop_timeout_ms=300), deaf_node=2) as cluster:
        cluster.wait_ready()
        assert cluster.act("stop", "n2").states == {"n2": "killed"}
        assert [event.node for event in cluster.events() if event.kind == "forced"] == [2]


@pytest.mark.long(3)
def test_a_restart_is_a_clean_stop_and_a_new_life(cluster):
    before = [part.process.starts for part in cluster.frame().nodes]
    cluster.act("kill", "n3")
    assert set(cluster.act("restart", "all").states.values()) == {"running"}
    after = [part.process.starts for part in cluster.frame().nodes]
    assert after == [count + 1 for count in before]


@pytest.mark.long(3)
def test_a_slow_stop_delays_no_other_request(spec):
    deaf = replace(spec, stop_timeout_ms=60_000)
    with launch(deaf, deaf_node=2) as cluster, LocalCluster.attach("deck") as other:
        cluster.wait_ready()
        stop = encode_request(10_000, "act", {"action": "stop", "selector": "n2"})
        cluster._control._connection._socket.send(stop)
        assert cluster_is_busy(other)
        assert other.act("kill", "n3").states == {"n3": "killed"}
        still = truth(other, 2)
        assert still.state is ProcessState.RUNNING
        os.kill(still.pid, signal.SIGKILL)  # or the end would wait for it


def cluster_is_busy(cluster):
    """A fresh frame is answered after the stop was taken: requests are read in order."""
    return cluster.frame().node(2).process.state is ProcessState.RUNNING


@pytest.mark.long(1)
def test_what_does_not_apply_is_refused_and_says_why(cluster):
    cluster.act("kill", "n2")
    with pytest.raises(CommandError, match="n2 is killed; nothing to do") as caught:
        cluster.act("kill", "n2")
    assert caught.value.exit_code is Exit.FAILED
    result = cluster.act("stop", "all")
    assert result.nodes == (1, 3)
    assert result.notes == ("n2 skipped: killed",)


@pytest.mark.long(1)
def test_an_unknown_selector_and_an_unknown_action_are_usage_errors(cluster):
    for attempt in (lambda: cluster.act("kill", "n9"), lambda: cluster.act("hug", "n1")):
        with pytest.raises(CommandError, match="choose from") as caught:
            attempt()
        assert caught.value.exit_code is Exit.USAGE


@pytest.mark.long(3)
def test_random_draws_among_those_to_whom_the_verb_applies(cluster):
    cluster.act("kill", "n1,n2")
    result = cluster.act("kill", "random", seed=5)
    assert result.nodes == (3,)
    assert result.notes == ("random picked n3 (--seed 5)",)
    assert cluster.act("start", "random").nodes[0] in (1, 2, 3)


# --- failures at the start ------------------------------------------------------------


@pytest.mark.parametrize(
    ("node_exit", "verb_exit"),
    [(65, Exit.FAILED), (74, Exit.FAILED), (75, Exit.UNFIT), (76, Exit.UNFIT), (78, Exit.USAGE)],
)
@pytest.mark.long(10)
def test_a_node_that_cannot_start_reports_its_own_error(spec, node_exit, verb_exit):
    with launch(spec, exit_node=2, exit_code=node_exit) as cluster:
        with pytest.raises(CommandError, match=r"n2 ended with .*bad CRC at byte 8192") as caught:
            cluster.wait_ready()
        assert caught.value.exit_code is verb_exit
        process = cluster.frame().node(2).process
        assert (process.state, process.exit_code) == (ProcessState.CRASHED, node_exit)
        assert process.last_log[-2:] == (
            "line before",
            "segment 00000001.wal: bad CRC at byte 8192",
        )
        with pytest.raises(CommandError, match="bad CRC at byte 8192") as caught:
            cluster.act("start", "n2")
        assert caught.value.exit_code is verb_exit
        assert truth(cluster, 1).state is ProcessState.RUNNING


@pytest.mark.long(1)
def test_an_entry_module_that_does_not_exist_is_reported(spec):
    with (
        launch(spec, "no_such_module") as cluster,
        pytest.raises(CommandError, match="No module named no_such_module"),
    ):
        cluster.wait_ready()


@pytest.mark.long(1)
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_forked_child_cannot_use_its_parents_cluster_and_is_told_at_once(cluster):
    stream = cluster.stream()
    child = os.fork()
    if not child:
        signal.alarm(10)  # not caught: a hang ends as signal 14
        code = 1
        try:
            with cluster:
                for call in (cluster.frame, cluster.down, lambda: stream.newest(1)):
                    with pytest.raises(CommandError, match="forked"):
                        call()
            code = 0
        finally:
            os._exit(code)
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == 0
    assert stream.newest(20) is not None
    stream.close()
    cluster.wait_for(lambda frame: frame.healthy() == (1, 2, 3), 60)


# --- locks ----------------------------------------------------------------------------


@pytest.mark.long(1)
def test_a_data_directory_has_one_cluster_and_the_error_names_it(cluster):
    spec = cluster.spec
    before = sorted(path for path in spec.data_dir.rglob("*"))
    with pytest.raises(CommandError, match="data directory in use") as caught:
        launch(replace(spec, name="other"))
    assert caught.value.exit_code is Exit.UNFIT
    assert f"cluster 'deck' (supervisor pid {cluster.supervisor_pid})" in str(caught.value)
    assert sorted(path for path in spec.data_dir.rglob("*")) == before
    assert [run.name for run in list_runs()] == ["deck"]
    cluster.wait_for(lambda frame: frame.healthy() == (1, 2, 3), 60)


@pytest.mark.long(1)
def test_a_name_is_used_once_and_the_error_names_its_holder(cluster, tmp_path):
    spec = cluster.spec
    hint = r"'deck' is already running \(supervisor pid \d+\); stop it with: raftdeck down, or"
    with pytest.raises(CommandError, match=hint) as caught:
        launch(replace(spec, data_dir=tmp_path / "elsewhere"))
    assert caught.value.exit_code is Exit.UNFIT
    cluster.wait_for(lambda frame: frame.healthy() == (1, 2, 3), 60)
    assert not (tmp_path / "elsewhere").exists()


@pytest.mark.parametrize("lost", ["run directory", "sockets"])
@pytest.mark.long(3)
def test_a_cluster_that_cannot_be_asked_is_ended_with_the_command_that_up_names(spec, call, lost):
    with launch(spec) as cluster:
        with suspended(cluster):  # otherwise it ends by itself
            for path in cluster.run_dir.iterdir():
                path.unlink()
            if lost == "run directory":
                cluster.run_dir.rmdir()
                with pytest.raises(CommandError, match=r"its run directory .* was removed"):
                    LocalCluster.attach(str(spec.data_dir))
            with pytest.raises(CommandError, match="stop it with: raftdeck down") as caught:
                launch(replace(spec, name="second"))
        command = str(caught.value).partition("stop it with: raftdeck ")[2].partition(", or use")[0]
        code, out, err = call(*shlex.split(command))
        assert (code, err) == (0, "")
        assert f"data: {spec.data_dir}".encode() in out
        assert call(*shlex.split(command))[0] == Exit.NO_CLUSTER


# --- robustness -----------------------------------------------------------------------


@pytest.mark.long(10)
def test_garbage_on_the_control_socket_is_dropped(cluster):
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger = 5_000  # closing waits until all of it has been sent
        socket.connect(f"ipc://{control_path(run_dir_of('deck'))}")
        for number in range(200):
            socket.send(os.urandom(number))
        socket.send_multipart([b"", b"", b""])
    for verb, args in (
        ("hug", {}),
        ("events", {"since": "x"}),
        ("act", {"action": "kill", "selector": "n1", "seed": "x"}),
        ("act", {}),
    ):
        with AdminConnection(cluster.run_dir) as raw, pytest.raises(CommandError) as caught:
            raw.request(verb, args)
        assert caught.value.exit_code is Exit.USAGE
    cluster.wait_for(lambda frame: frame.healthy() == (1, 2, 3), 60)


@pytest.mark.long(3)
def test_a_nodes_log_is_bounded(spec):
    with launch(replace(spec, nodes=1), noise_bytes=5 << 20) as cluster:
        cluster.wait_ready()
        path = spec.node_dir(1) / "node.log"
        assert wait_until(lambda: path.stat().st_size < 1 << 20)
        assert path.with_name("node.log.1").stat().st_size >= 5 << 20
        cluster.act("restart", "n1")
        assert path.stat().st_size < 6 << 20
