"""Stores data with the last release. It runs on that release's code, so it uses only what that has.

    cd EMPTY && PYTHONPATH=CHECKOUT python -P store.py usual|sample|topics

`sample` adds what takes long or needs Go: views, the directories of runs, BadgerDB, real servers, emulated hardware,
a learner and a search.
"""

import json
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from wal import SyncPolicy

SMALL = SyncPolicy(segment_bytes=64 << 10, fill_step_bytes=16 << 10)


TOTALS = "SELECT dish, count(*) AS n, sum(price) AS total, avg(price) AS mean, max(price) AS top FROM orders GROUP BY dish"
ORDER = '{"type": "record", "name": "Order", "fields": [{"name": "dish", "type": "string"}]}'
SCENARIO = """\
title = "Kill the leader."
seconds = 4
cluster = { nodes = 3 }
workload = { kind = "register", rate = 40 }
step = [{ at = 1, do = "node kill leader", name = "old" }, { at = 2, do = "node start old" }]
"""
GET = "import os, http.client as h; c = h.HTTPConnection(os.environ['RAFTDECK_ENDPOINTS']); c.request('GET', '/'); c.getresponse()"
RECIPE = """\
ports = ["client"]
run = [{ command = ["python3", "-m", "http.server", "--bind", "127.0.0.1", "{listen.client}"] }]
"""
UPGRADED = """\
ports = { client = 8000 }
run = [{ command = ["sh", "-c", "echo $@ >> starts; exec python3 -m http.server -b {host} {listen.client}", "sh", "{host}", "{args}"] }]
start = [{ when = "first", args = "first" }, { when = "later", args = "later" }]

[faults.upgrade]
begin = [{ node = "restart", args = "upgraded" }]
prove = { command = "grep upgraded starts" }
"""


def raftdeck(*words, code=0):
    command = [
        sys.executable,
        "-P",
        "-c",
        "import sys, dashboard.cli.main as m; sys.exit(m.main())",
        *words,
    ]
    done = subprocess.run(command, check=False, stdout=subprocess.PIPE, text=True)
    assert done.returncode == code, done
    return done.stdout


@contextmanager
def cluster_with_keys(name, **settings):
    """Some keys are in a snapshot, and some only in the log."""
    spec = ClusterSpec(name=name, data_dir=Path(name).absolute(), wal=SMALL, **settings)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        with cluster.client() as client:
            for number in range(20):
                client.put(b"key/%02d" % number, b"value %d" % number)
            client.put(b"key/00", b"changed")
            client.delete(b"key/01")
            while len(list(Path(name).glob("n*/snap/0*.snap"))) < spec.nodes:
                client.put(b"filler", bytes(16 << 10))
            client.delete(b"filler")
            client.put(b"key/last", b"\xff after the snapshot")
        raftdeck("kv", "put", "single", "without a session", "--cluster", name)
        cluster.mark("the keys are stored")
        yield cluster


def store_logs(name):
    from cluster.client.dlog.transactional import TransactionalProducer

    def run(*words):
        return raftdeck(*words, "--cluster", name)

    run("kv", "put", "leased", "yes", "--lease", run("kv", "lease", "grant", "9000000").strip())
    run(
        "dlog", "produce", "orders", '{"dish": "pizza", "price": 8}', '{"dish": "soup", "price": 5}'
    )
    run("dlog", "consume", "orders", "--group", "kitchen", "-n", "1")
    run("dlog", "produce", "bills", "plain")
    with (
        LocalCluster.attach(name) as cluster,
        TransactionalProducer(cluster.endpoints(), "shop") as producer,
    ):
        for value in (b"committed", b"aborted", b"committed too"):
            with suppress(LookupError), producer.transaction():
                sent = producer.send("bills", value)
                if value == b"aborted":
                    sent.result()
                    raise LookupError
    run("archive", "add", "orders", "--search", "--trim")


def await_segment(cluster):
    from cluster.client.types import Range

    def is_listed(_):
        with cluster.client() as client:
            return any(
                b"/segments/" in item.key for item in client.scan(Range(b"/archive/", b"/b"))
            )

    cluster.wait_for(is_listed, 60)


def store_through_ports(cluster):
    """Kafka gets a compressed batch and a group's offset; etcd gets a user."""
    from kafka import KafkaConsumer, KafkaProducer

    servers = {"bootstrap_servers": cluster.kafka_bootstrap()}
    with KafkaProducer(**servers, compression_type="gzip") as producer:
        for dish in (b"pizza", b"soup"):
            producer.send("orders", dish * 100).get(60)
    with KafkaConsumer(
        "orders", **servers, group_id="kitchen", auto_offset_reset="earliest"
    ) as consumer:
        next(consumer)
        consumer.commit()
    for path, request in (
        ("user/add", {"name": "root", "password": "secret"}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("enable", {}),
    ):
        with closing(HTTPConnection(cluster.etcd_endpoints()[1])) as port:
            port.request("POST", f"/v3/auth/{path}", json.dumps(request))
            assert port.getresponse().status == 200


def store_simulator_files():
    from cluster.testing.sim.world.plan import draw_plan
    from cluster.testing.sim.world.plan_file import encode_plan

    raftdeck("sim", "run", "--seeds", "1", "--jobs", "1", "--corpus", "corpus.json")
    raftdeck("sim", "run", "--seeds", "1", "--jobs", "1", "--resume", "progress.json")
    Path("schedule.json").write_text(encode_plan(draw_plan(4)))


def store_replaced_members():
    """No first member is left. One group of the distributed log is in use, and the others only changed members."""
    with cluster_with_keys("replaced", nodes=1) as cluster:
        raftdeck("dlog", "produce", "orders", "pizza", "soup", "--cluster", "replaced")
        cluster.node.replace("n1")
        cluster.wait_for("caughtup=all", 60)


def store_queue():
    from wal.plain import open_wal

    with open_wal("queue", SMALL) as log:
        log.append_many([b"job %d" % number for number in range(1, 10)])
        log.trim(6)


def store_program_schedule():
    from cluster.testing.sim.guests.plan import draw_guest_plan
    from cluster.testing.sim.guests.processes import Processes, command_for
    from cluster.testing.sim.guests.world import run_guest
    from cluster.testing.sim.world.plan_file import encode_plan
    from dashboard.course.own_raft import REFERENCE

    plan = draw_guest_plan(4)
    Path("raft.py").write_bytes(REFERENCE.read_bytes())
    with Processes(command_for([sys.executable, "-S", "raft.py"], 60)) as processes:
        digest = run_guest(plan, processes).digest
    Path("program-schedule.json").write_text(encode_plan(plan, f"digest {digest}"))


def store_views():
    """Views of SQL and of windows, whose archiver has read three orders; and a schema."""

    def run(*words):
        return raftdeck(*words, "--cluster", "views")

    with cluster_with_keys("views", nodes=1, archive=True):
        orders = [("pizza", 8), ("soup", 5), ("pizza", 9)]
        run("dlog", "produce", "orders", *(json.dumps({"dish": x, "price": y}) for x, y in orders))
        run("view", "create", "totals", "--sql", TOTALS)
        run("view", "create", "dear", "--sql", "SELECT dish, price FROM orders WHERE price > 6")
        run("view", "create", "sales", "--from", "orders", "--window", "1s", "--lateness", "0s",
            "--by", "dish", "--aggregate", "sum(price)")  # fmt: skip
        for view in ("totals", "dear"):
            run("dlog", "consume", view, "--follow", "--count", "2")
        Path("order.avsc").write_text(ORDER)
        run("dlog", "schema", "dishes-value", "order.avsc")


def store_runs():
    """A run of each kind, each alone in a directory below `runs/`."""
    Path("kill.toml").write_text(SCENARIO)
    Path("web.toml").write_text(RECIPE)
    Path("raft.py").chmod(0o755)
    raftdeck("test", "kill.toml", "--seed", "1", "--out", "runs/own")
    raftdeck("test", "kill.toml", "--seed", "1", "--simulated", "--out", "runs/simulated")
    raftdeck("test", "kill.toml", "--seed", "1", "--bin", "./raft.py", "-w", "lin-kv", "--seconds", "8",
             "--rate", "20", "--out", "runs/program")  # fmt: skip
    raftdeck("run", "--server", "web.toml", "-n", "1", "--out", "runs/server", "--", "python3", "-c", GET)  # fmt: skip
    raftdeck("crash-test", "--setup", "echo old > f", "--check", "test -s f", "--out", "runs/crash",
             "--", "sh", "-c", "echo new > f", code=1)  # fmt: skip


def store_packets():
    """Only the data directory knows the network, and that a declared fault has changed the arguments of n2."""
    Path("upgraded.toml").write_text(UPGRADED)
    raftdeck("up", "--detach", "--server", "upgraded.toml", "--network", "packets", "-n", "2", "--data", "packets")  # fmt: skip
    try:
        raftdeck("node", "fault", "n2", "upgrade")
    finally:
        raftdeck("down")


def store_hardware():
    """A cluster on emulated machines, and a run on them that fails and therefore stores `played.toml`."""
    hardware = {"disk": "10MB/s,500iops,2ms", "nic": "5MB/s", "regions": "us:2,eu:1",
                "round_trips": "us:eu=20ms", "client_region": "eu"}  # fmt: skip
    Path("no-election.toml").write_text(SCENARIO + "invariants = { elections_max = 0 }\n")
    options = [f"--{name.replace('_', '-')}={value}" for name, value in hardware.items()]
    raftdeck("test", "no-election.toml", "--seed", "1", *options, "--out", "runs/failed", code=1)
    with cluster_with_keys("hardware", nodes=3, **hardware):
        return


def store_learner():
    """n2 is a permanent learner, so `CLUSTER.json` has version 6."""
    with cluster_with_keys("learner", nodes=1) as cluster:
        cluster.add_nodes(learner=True)
        cluster.wait_for("caughtup=all", 60)


def store_search():
    raftdeck("test", "--search", "40s", "-n", "3", "-w", "set", "--seed", "1", "--out", "searches")


def store_topics():
    """Each topic has a record of 1970. Only releases up to 0.17 accept the configs of `odd`."""
    from kafka import KafkaAdminClient, KafkaProducer

    odd = {"mine": "1", "segment.bytes": "14", "unclean.leader.election.enable": "true"}
    topics = {
        "forty-years": {"retention.ms": str(40 * 365 * 86_400_000)},
        "default": {},
        "odd": odd | {"cleanup.policy": "compact", "delete.retention.ms": "1"},
        "half-a-minute": {"retention.ms": "30000"},
    }
    with cluster_with_keys("topics", nodes=1, kafka=True, kafka_port=0) as cluster:
        servers = {"bootstrap_servers": cluster.kafka_bootstrap()}
        with KafkaAdminClient(**servers) as admin, KafkaProducer(**servers) as producer:
            for name, configs in topics.items():
                admin.create_topics({name: {"num_partitions": 1, "configs": configs}})
                producer.send(name, b"1", b"key", timestamp_ms=1_000).get(60)


def store_proxied_server():
    Path("web.toml").write_text(RECIPE)
    raftdeck("up", "--detach", "--server", "web.toml", "-n", "2", "--data", "proxied")
    raftdeck("down")


def store_usual():
    with cluster_with_keys("memory", nodes=1):
        raftdeck("load", "--cluster", "memory", "--ops", "40", "--keys", "3", "--value-bytes", "16",
                 "--history", "history.jsonl")  # fmt: skip
    store_simulator_files()
    for engine in ("lmdb", "rocksdb", "rocksdb-blob"):
        with cluster_with_keys(engine, nodes=1, engine=engine):
            continue
    with cluster_with_keys("ledger", nodes=3, engine="ledger", archive=True) as cluster:
        store_logs("ledger")
        await_segment(cluster)
        raftdeck("snapshot", "save", "ledger.backup", "--cluster", "ledger")
    ports = {"etcd": True, "etcd_port": 0, "kafka": True, "kafka_port": 0}
    with cluster_with_keys("ports", nodes=1, **ports) as cluster:
        store_through_ports(cluster)
    store_replaced_members()
    store_queue()
    store_program_schedule()


def store_sample():
    store_usual()
    store_packets()
    store_proxied_server()
    store_hardware()
    store_learner()
    store_search()
    store_views()
    store_runs()
    with cluster_with_keys("badger", nodes=1, engine="badger"):
        return


PARTS = {"usual": store_usual, "sample": store_sample, "topics": store_topics}
PARTS[sys.argv[1]]()
