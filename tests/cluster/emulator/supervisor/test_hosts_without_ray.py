"""What `--on` does before it needs Ray, and the parts of it that are pure."""

import fcntl
import pickle
import signal
import sys
import threading
from concurrent.futures import Future
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock, call

import pytest
import zmq

from cluster.common.exits import CommandError, Exit
from cluster.emulator.spec import ClusterSpec, prepare_data_dir
from cluster.emulator.supervisor.children.nodelog import NodeLog
from cluster.emulator.supervisor.hosts import code, keeper
from cluster.emulator.supervisor.hosts.connection import RayPool, call_checked, connect
from cluster.emulator.supervisor.hosts.homes import Hosts, RemoteHome
from cluster.emulator.supervisor.hosts.keeper import Keeper, SendSignal, SetLimit, Share, Spawn
from cluster.emulator.supervisor.hosts.placement import Placement, owner_of
from cluster.operate.stored import remove_data
from cluster.testing.sim.campaigns.campaign import Campaign
from cluster.testing.sim.campaigns.parallel import spread
from dashboard.cli.main import main
from node.config import NODES_MAX
from node.system.channels import CHANNELS
from node.transport.tcp import Addresses, make_key
from tests.support.waiting import until


@pytest.mark.parametrize("words", ["up", "sim run", "test torn-tail", "bench sim"])
def test_a_missing_extra_and_a_wrong_address_are_named(
    words, monkeypatch, capsys, tmp_path
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr("importlib.metadata.distributions", lambda name: [])
    assert main([*words.split(), "--on", "ray"]) == Exit.UNFIT
    assert "install raftdeck's extra [ray]: " in capsys.readouterr().err
    assert main([*words.split(), "--on", "ray://head"]) == Exit.USAGE
    assert "ray://HOST:10001" in capsys.readouterr().err


def test_a_new_node_goes_to_the_host_with_the_fewest_nodes_that_stay(tmp_path: Path) -> None:
    Placement({1: "a", 2: "b", 3: "c", 4: "a"}, {1}).write(tmp_path)
    placement = Placement.read(tmp_path)
    assert placement.emptiest("abc", (1, 2, 3, 4)) == "b"
    assert placement.emptiest("abc", (1, 2, 4)) == "c"


def test_no_two_lanes_on_a_host_share_a_port_and_an_unknown_host_is_an_error() -> None:
    addresses = Addresses(20_000, "", dict.fromkeys(range(1, NODES_MAX + 1), "10.0.0.1"))
    ends = {addresses.endpoint(lane, node) for lane in CHANNELS for node in addresses.hosts}
    assert len(ends) == len(CHANNELS) * NODES_MAX
    with pytest.raises(zmq.ZMQError):
        addresses.endpoint("control", NODES_MAX + 1)


class Backwards:
    """A pool in which the first task ends last."""

    size = 2

    def __init__(self) -> None:
        self.tasks: list[Future] = []

    def submit(self, function, /, *arguments):
        self.tasks.append(Future())
        for task in {1: [], 4: [self.tasks[-1], self.tasks[0]]}.get(
            len(self.tasks), self.tasks[-1:]
        ):
            task.set_result(Campaign())
        return self.tasks[-1]


def test_chunks_are_taken_in_their_order_whichever_ends_first() -> None:
    taken: list[int] = []

    def take(seeds, part) -> bool:
        taken.extend(seeds)
        return True

    spread((("lite", [seed], False) for seed in range(4)), Backwards(), take)
    assert taken == [0, 1, 2, 3]


def test_nodes_that_have_run_get_no_new_host_if_the_placement_is_lost(
    tmp_path, monkeypatch
) -> None:
    monkeypatch.setattr("cluster.emulator.supervisor.hosts.homes.connect", lambda on: None)
    Placement({1: "a", 2: "b"}).write(tmp_path)
    (tmp_path / "n3").mkdir()
    with pytest.raises(CommandError, match="on which host n3 has run"):
        Hosts(ClusterSpec("far", tmp_path, on="ray"), tmp_path)


def test_a_host_that_cannot_make_a_directory_refuses_and_is_not_lost(tmp_path, monkeypatch) -> None:
    """The supervisor takes an OSError for a refusal, and any other error for a lost host."""
    (tmp_path / "raftdeck").write_text("a file in the place of the directory")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    config = ClusterSpec("far", tmp_path / "far", on="ray").node_config(1, tmp_path)
    with pytest.raises(OSError, match="free space"):
        Keeper().open(config, "owner", has_run=False)


def test_a_lost_placement_is_not_taken_for_a_new_cluster(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("cluster.emulator.supervisor.hosts.homes.connect", lambda on: None)
    spec = prepare_data_dir(ClusterSpec("far", tmp_path, on="ray"))
    assert Placement.read(tmp_path) == Placement()
    (tmp_path / "hosts.json").unlink()
    with pytest.raises(CommandError, match="restore this file"):
        Hosts(prepare_data_dir(spec), tmp_path)
    with pytest.raises(CommandError, match=r"restore this file.*--only-here"):
        remove_data(tmp_path)


@pytest.fixture
def hosted(tmp_path, monkeypatch) -> ClusterSpec:
    """A cluster whose nodes n1 and n2 have had a keeper on this machine."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(
        "cluster.emulator.supervisor.hosts.keeper.run_root", lambda: tmp_path / "run"
    )
    spec = ClusterSpec("far", tmp_path / "far", on="ray")
    keep(spec, 1)
    keep(spec, 2)
    return spec


def keep(spec: ClusterSpec, node: int) -> None:
    Keeper().open(spec.node_config(node, spec.data_dir), owner_of(spec), has_run=False)


def is_removed_by(spec: ClusterSpec) -> bool:
    keeper.remove_data(spec.cluster_id, owner_of(spec))
    return not keeper.hosted_dir(spec.cluster_id).exists()


def test_a_copy_with_the_same_path_on_another_machine_removes_nothing(hosted, monkeypatch) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "another-machine")
    assert not is_removed_by(hosted)


def test_a_copy_does_not_take_over_a_node_that_runs(hosted, tmp_path) -> None:
    copy = replace(hosted, data_dir=tmp_path / "copy")
    log = keeper.hosted_dir(hosted.cluster_id) / "n1" / "wal"
    log.mkdir()
    with (log / "LOCK").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with pytest.raises(OSError, match="in use"):
            keep(copy, 1)
    assert not is_removed_by(copy)


def test_a_moved_directory_also_owns_the_nodes_that_have_left(hosted, tmp_path) -> None:
    keep(replace(hosted, data_dir=tmp_path / "moved"), 1)
    (tmp_path / "link").symlink_to("moved")
    assert is_removed_by(replace(hosted, data_dir=tmp_path / "link"))


def test_a_keeper_carries_out_the_orders_of_a_repeated_call_once(hosted, monkeypatch) -> None:
    backend = Mock(pid=7, log=NodeLog(hosted.data_dir / "node.log"))
    monkeypatch.setattr(keeper, "LocalBackend", lambda *_: backend)
    actor = Keeper()
    actor.open(hosted.node_config(1, hosted.data_dir), owner_of(hosted), has_run=True)
    addresses = Addresses(hosted.tcp_port, make_key(actor._run_dir), {1: "127.0.0.1"})
    orders = [Share(addresses, []), Spawn({"seed": 2}), SetLimit(1, 2), SendSignal(signal.SIGSTOP)]
    report = actor.step(pickle.loads(pickle.dumps(orders)), 1)  # as Ray sends them
    assert report.pid == 7
    assert actor.step(orders, 1) is report
    assert Addresses.read(actor._run_dir) == addresses
    assert backend.method_calls == [
        call.configure({"seed": 2}),
        call.spawn(),
        call.limit(1, 2),
        call.signal(signal.SIGSTOP),
        call.usage(),
        call.reap(),
    ]


def test_a_keeper_that_does_not_open_delays_no_fault(tmp_path) -> None:
    given_up = threading.Event()
    hosts = Mock(open_keeper=lambda *_: given_up.wait())
    home = RemoteHome(hosts, ClusterSpec("far", tmp_path, on="ray").node_config(1, tmp_path), "a")
    try:
        home.spawn()
        assert home.share_rules([])
    finally:
        home.leave()
        given_up.set()
        home.thread.join()
        home.reap()


def test_the_end_of_a_remote_node_wakes_the_supervisor_with_sigchld(tmp_path) -> None:
    hosts = Mock(open_keeper=Mock(side_effect=OSError("no space")))
    signals = []
    before = signal.signal(signal.SIGCHLD, lambda number, _: signals.append(number))
    home = RemoteHome(hosts, ClusterSpec("far", tmp_path, on="ray").node_config(1, tmp_path), "a")
    try:
        home.spawn()
        until(lambda: signals and home.reap())
        assert not home.has_process
        assert "no space" in home.log.last_lines(1)[0]
    finally:
        signal.signal(signal.SIGCHLD, before)
        home.leave()
        home.thread.join()


def test_removing_the_data_also_removes_the_key_that_a_killed_keeper_left(hosted, tmp_path):
    assert list(tmp_path.glob("run/hosted.*"))
    assert is_removed_by(hosted)
    assert not list(tmp_path.glob("run/hosted.*"))


def test_a_pool_submits_unfinished_tasks_again_when_ray_loses_a_host(monkeypatch, capfd):
    monkeypatch.setattr("cluster.emulator.supervisor.hosts.connection.WATCH_S", 0.01)
    tasks, ray = [Future() for _ in range(3)], Mock(cluster_resources=lambda: {"CPU": 2})
    ray.nodes.return_value = hosts = [
        {"NodeID": x, "NodeManagerAddress": x, "Alive": True, "Resources": {"CPU": 1}} for x in "ab"
    ]
    remote = ray.remote()().remote
    remote.return_value.future.side_effect = tasks
    with closing(RayPool(ray)) as pool:
        finished, stuck = pool.submit(abs, -1), pool.submit(abs, -2)
        tasks[0].set_result(1)
        tasks[2].set_result(2)
        until(lambda: ray.nodes.call_count > 1)
        hosts[1]["Alive"] = False
        assert (finished.result(60), stuck.result(60)) == (1, 2)
    assert [made.args[-1] for made in remote.call_args_list] == [-1, -2, -2]
    assert "Ray has lost b" in capfd.readouterr().err


def test_a_host_with_other_code_of_raftdeck_runs_no_task_and_no_node(tmp_path, monkeypatch):
    monkeypatch.setattr(code, "packages", lambda: [tmp_path])
    monkeypatch.setattr(code, "code_digest", code.code_digest.__wrapped__)
    (tmp_path / "raft.py").write_text("new")
    ours = code.code_digest()
    assert call_checked(ours, abs, -1) == 1
    (tmp_path / "raft.py").write_text("old")
    with pytest.raises(OSError, match="differs from yours"):
        call_checked(ours, abs, -1)
    with pytest.raises(OSError, match="differs from yours"):
        Keeper().check_code(ours)


def test_an_address_that_would_start_a_new_ray_is_refused(monkeypatch):
    monkeypatch.setitem(sys.modules, "ray", None)
    monkeypatch.setenv("RAY_ADDRESS", "local")
    with pytest.raises(CommandError, match="would start a new Ray"):
        connect("ray")
