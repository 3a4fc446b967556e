"""The present code opens what each release has stored, and continues with it."""

import json
import subprocess
import sys
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pytest
from kafka import KafkaConsumer

from cluster.bench.children import free_ports
from cluster.client.types import Range
from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import list_recordings
from cluster.emulator.spec import load_spec
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.world.plan_file import decode_as
from node.config import BADGER, DISK_ENGINES
from tests.cluster.services.etcd.auth.caller import Caller
from tests.releases.history import KEYS, RELEASES, since, store_with, unpack
from tests.support.commands import call_raftdeck, run_raftdeck
from tests.support.packets import needs_packets
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.long(10, core=True)]


def raftdeck(*words):
    if words[0] in ("check", "replay", "sim"):
        done = call_raftdeck(*words)
    else:  # `sql` forks, which a process with threads must not do
        done = run_raftdeck(*words, stdin=subprocess.DEVNULL, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextmanager
def with_all_keys(data):
    with LocalCluster.launch(load_spec(data)) as cluster:
        cluster.wait_ready()
        with cluster.client() as client:
            assert {x.key: x.value for x in client.scan(Range(b"key/", b"key0"))} == KEYS
            client.put(b"new", b"value")
            assert client.get(b"new").item.value == b"value"
        yield cluster
    assert not any("rebuilt from" in path.read_text() for path in data.glob("n*/node.log"))


def check_first_formats(stored):
    data = stored / "memory"
    runs = len(list_recordings(data))
    with with_all_keys(data):
        assert "the keys are stored" in raftdeck("replay", f"{data}@1")
    assert len(list_recordings(data)) == runs + 1
    raftdeck("check", data)
    raftdeck("check", stored / "history.jsonl", "--model", "register")
    raftdeck("sim", "replay", stored / "schedule.json")
    for option, name in (("--corpus", "corpus.json"), ("--resume", "progress.json")):
        raftdeck("sim", "run", "--seeds", 1, "--jobs", 1, option, stored / name)


def test_what_the_first_release_stored_opens(tmp_path):
    unpack("b343ef3", tmp_path)
    originals = {path: path.read_bytes() for path in tmp_path.glob("memory/recording/*")}
    check_first_formats(tmp_path)
    assert {path: path.read_bytes() for path in originals} == originals


@pytest.mark.long(100)
@pytest.mark.timeout(600)  # it starts many clusters, one after the other
@pytest.mark.parametrize("release", RELEASES[1:])
def test_what_a_later_release_stored_opens(release, tmp_path):
    if release == RELEASES[-1]:  # this also keeps `store.py` working
        store_with(release, tmp_path, "usual")
    else:
        unpack(release, tmp_path)
    check_first_formats(tmp_path)
    for engine in (name for name in DISK_ENGINES if name != BADGER):  # it has its own test
        with with_all_keys(tmp_path / engine):
            if engine == "ledger":
                check_logs(lambda *words: raftdeck(*words, "--cluster", "ledger"))
    raftdeck("snapshot", "restore", tmp_path / "ledger.backup", "--data", tmp_path / "copy")
    with with_all_keys(tmp_path / "copy"):
        assert raftdeck("kv", "get", "leased").strip() == "yes"


@pytest.mark.long(3)
@pytest.mark.parametrize("release", since("b5828a6"))
def test_users_compressed_records_and_offsets_of_a_release_are_served(release, tmp_path):
    with with_all_keys(unpack(release, tmp_path) / "ports") as cluster:
        with Caller(cluster.etcd_endpoints()[1]) as etcd:
            assert "user name is empty" in etcd("Range", key=b"key/00")
            assert etcd("Range", etcd.login(), key=b"key/00").kvs[0].value == b"changed"
        servers = cluster.kafka_bootstrap()
        with KafkaConsumer("orders", bootstrap_servers=servers, group_id="kitchen") as consumer:
            assert next(consumer).value == b"soup" * 100


@pytest.mark.parametrize("engine", [BADGER])
@pytest.mark.parametrize("release", since("3b16d36"))
def test_the_files_of_badger_open_without_a_rebuild(release, engine, tmp_path):
    with with_all_keys(unpack(release, tmp_path) / engine) as cluster:
        assert cluster.spec.engine == engine


@pytest.mark.parametrize("release", since("3b16d36"))
def test_views_continue_from_their_state_and_a_schema_stays(release, tmp_path):
    def rows(query):
        return [x.split(",") for x in raftdeck("sql", query, "--format", "csv").splitlines()[1:]]

    with with_all_keys(unpack(release, tmp_path) / "views"):
        raftdeck("dlog", "produce", "orders", '{"dish": "pizza", "price": 13}')
        raftdeck("dlog", "consume", "dear", "--follow", "--count", 3)
        raftdeck("dlog", "consume", "sales", "--follow", "--count", 2)
        wait_until(lambda: rows("SELECT CAST(sum(n) AS INT) FROM totals") == [["4"]])
        totals = rows('SELECT n, total, mean, "top" FROM totals ORDER BY dish')
        assert [list(map(float, row)) for row in totals] == [[3, 30, 10, 13], [1, 5, 5, 5]]
        assert rows("SELECT CAST(price AS INT) AS p FROM dear ORDER BY p") == [["8"], ["9"], ["13"]]
        assert rows("SELECT CAST(sum(sum_price) AS INT) FROM sales") == [["22"]]
        assert "Order" in raftdeck("dlog", "schema", "dishes-value")


@pytest.mark.parametrize("release", since("c2ccc13"))
def test_a_backup_with_records_is_restored_whole(release, tmp_path):
    backup = unpack(release, tmp_path) / "ledger.backup"
    raftdeck("snapshot", "restore", backup, "--data", tmp_path / "copy")
    with with_all_keys(tmp_path / "copy"):
        check_logs(raftdeck)


@pytest.mark.parametrize("release", since("c2ccc13"))
def test_groups_that_only_changed_their_members_take_logs_and_further_members(release, tmp_path):
    with with_all_keys(unpack(release, tmp_path) / "replaced") as cluster:
        cluster.node.replace("n2")
        raftdeck("dlog", "create", "wide", "--partitions", 16)
        raftdeck("dlog", "produce", "wide", "tea")
        cluster.wait_for("healthy=all,caughtup=all", 60)
        assert raftdeck("dlog", "consume", "wide").split() == ["tea"]
        assert raftdeck("dlog", "consume", "orders").split() == ["pizza", "soup"]


@pytest.mark.parametrize("release", since("c2ccc13"))
def test_a_programs_schedule_gives_the_run_that_it_gave_in_its_release(release, tmp_path):
    text = (unpack(release, tmp_path) / "program-schedule.json").read_text()
    with Processes(command_for([sys.executable, "-S", tmp_path / "raft.py"], 60)) as processes:
        outcome = run_guest(decode_as(GuestPlan, text), processes)
    assert f"digest {outcome.digest}" == json.loads(text)["expect"]


def test_a_schedule_of_a_release_infers_no_roles_and_spares_own_files(tmp_path):
    """The Raft sends no status, and answers `init` with the size of a file that it never syncs."""
    document = json.loads((unpack("c2ccc13", tmp_path) / "program-schedule.json").read_text())
    faults = document["plan"]["faults"]
    faults.append(faults[1] | {"number": 3, "kind": "power", "at_ns": 3 * 10**9, "victims": "all"})
    file = "__import__('os').environ['RAFTDECK_NODE_DIR'] + '/lives', 'ab', 0"
    source = (tmp_path / "raft.py").read_text().replace("node.report()", "pass")
    source = source.replace(
        '"init_ok",', f'"init_ok", "n": (x := open({file})).write(b".") + x.tell(),'
    )
    (tmp_path / "raft.py").write_text(source)
    with Processes(command_for([sys.executable, "-S", tmp_path / "raft.py"], 60)) as processes:
        outcome = run_guest(decode_as(GuestPlan, json.dumps(document)), processes)
    assert outcome.digest == 351132658  # what that release gives


@needs_packets
@pytest.mark.parametrize("release", since("3d4768f"))
def test_servers_on_packets_restart_with_their_addresses_and_changed_arguments(release, tmp_path):
    data = unpack(release, tmp_path) / "packets"
    ports = json.loads((data / "ports.json").read_text())
    for node, door in zip(ports.values(), free_ports(2), strict=True):
        node["client"][0] = door  # the stored one may be taken on this machine
    (data / "ports.json").write_text(json.dumps(ports))
    raftdeck("up", "--detach", "--server", tmp_path / "upgraded.toml", "--data", data)
    raftdeck("down")
    assert [(data / x / "files/starts").read_text().splitlines() for x in ("n1", "n2")] == [
        ["10.77.0.1 first", "10.77.0.1 later"],
        ["10.77.0.2 first", "10.77.0.2 upgraded later", "10.77.0.2 upgraded later"],
    ]


@needs_packets
@pytest.mark.parametrize("release", since("9f74e8086"))
def test_servers_behind_the_proxy_restart_with_their_ports(release, tmp_path):
    data = unpack(release, tmp_path) / "proxied"
    ports = json.loads((data / "ports.json").read_text())
    for node in ports.values():
        node["client"] = free_ports(2)  # the stored ones may be taken on this machine
    (data / "ports.json").write_text(json.dumps(ports))
    with LocalCluster.launch(
        load_spec(data), NodeProgram.of_server(tmp_path / "web.toml")
    ) as cluster:
        cluster.wait_ready()
        with closing(HTTPConnection("127.0.0.1", ports["2"]["client"][0])) as connection:
            connection.request("GET", "/")
            assert connection.getresponse().status == 200


@pytest.mark.parametrize("release", since("aaf4771"))
def test_a_cluster_restarts_with_its_hardware_and_regions(release, tmp_path):
    with with_all_keys(unpack(release, tmp_path) / "hardware") as cluster:
        spec = cluster.spec
    assert (spec.disk, spec.nic) == ("10MB/s,500iops,2ms", "5MB/s")
    assert (spec.regions, spec.round_trips, spec.client_region) == ("us:2,eu:1", "us:eu=20ms", "eu")


@pytest.mark.parametrize("release", since("42c4aa2"))
def test_a_learner_restarts_without_a_vote_and_can_be_promoted(release, tmp_path):
    data = unpack(release, tmp_path) / "learner"
    with with_all_keys(data) as cluster:
        assert (cluster.frame().voters(), cluster.frame().learners()) == ((1,), (2,))
        cluster.node.promote("n2")
        cluster.wait_for(lambda frame: frame.voters() == (1, 2), 60)
    assert json.loads((data / "CLUSTER.json").read_text())["format"] >= 6


def check_logs(run):
    assert run("kv", "get", "leased").strip() == "yes"
    run("dlog", "produce", "bills", "new", "--transaction", "shop")
    bills = run("dlog", "consume", "bills").splitlines()
    assert bills == ["plain", "committed", "committed too", "new"]
    assert json.loads(run("dlog", "consume", "orders", "--group", "kitchen"))["dish"] == "soup"
    run("dlog", "produce", "orders", '{"dish": "tea", "price": 2}')
    assert run("sql", "SELECT sum(price) FROM orders", "--format", "csv").split()[-1] == "15"
    assert "pizza" in run("sql", "SELECT value FROM orders MATCHING 'pizza'")
    assert run("ledger", "verify").count("intact") == 3
