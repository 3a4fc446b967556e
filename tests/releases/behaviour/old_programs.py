"""By release, the programs that the changes of the next release were most likely to hurt.

Each answers a line of the changelog that changes a default, adds a name or adds a check. It uses only what its release
has, passes there, and runs with warnings as errors. If one fails, change the product and not the program.
The functions of one Python program share a cluster, and each names the change that it answers.
"""

from tests.releases.behaviour.commands import Case, Step

STRICT = "env PYTHONWARNINGS=error"
PRELUDE = """\
import glob, json, os, pickle, subprocess, tempfile, urllib.request
from pathlib import Path
import raftdeck as rd
fetch = urllib.request.build_opener(urllib.request.ProxyHandler({})).open
def command(*words):
    done = subprocess.run(["raftdeck", *map(str, words)], capture_output=True, text=True)
    assert done.returncode == 0, done
    return done.stdout
"""
MAIN = """
with tempfile.TemporaryDirectory() as out:
    deck = rd.Deck(Path(out))
    with CLUSTER as cluster:
        for name, test in list(globals().items()):
            if name.startswith("test_"):
                test(cluster)
    finding, *_ = deck.results[-1].judgement.findings
    finding.lines.append("seen")
    assert isinstance(finding, rd.Finding) and pickle.loads(pickle.dumps(finding)) == finding
"""


def on_cluster(start, tests, files=None):
    """Return a program that gives each `test_` function the cluster, and then changes a finding in place."""
    text = PRELUDE + tests + MAIN.replace("CLUSTER", f"deck.{start}")
    return Case({"program.py": text, **(files or {})}, [Step(f"{STRICT} python program.py")])


def commands(files, *steps):
    return Case(files, [x._replace(line=f"{STRICT} raftdeck {x.line}") for x in steps])


# ---- programs of 0.13.0 ------------------------------------------------------------------------

OPERATOR = """
def test_load_with_a_rate(cluster):
    "--arrivals, --load-regions, --leader-region, and one request for each write"
    cluster.tune(load=True, rate=50, writers=4)
    cluster.wait_for(lambda frame: frame.load and frame.load.acked >= 50, 60)
    assert (cluster.frame().knobs.rate, cluster.frame().load.lost) == (50, 0)
    cluster.tune(load=False)

def test_metrics(cluster):
    "raftdeck_node_lag_seconds"
    with fetch(cluster.metrics_url()) as page:
        samples = [x.rsplit(" ", 1) for x in page.read().decode().splitlines() if x[0] != "#"]
    json.dumps({name: float(value) for name, value in samples}, allow_nan=False)

def test_slow_disk(cluster):
    "healthy means ready, and a node that lags gets no leadership"
    (slow,) = cluster.disk.slow("follower", by="200ms").nodes
    with cluster.client() as client:
        for number in range(100):
            client.put(b"k", b"%d" % number)
    cluster.wait_for("healthy=all", 60)
    cluster.node.lead(slow)
    cluster.wait_for(lambda frame: frame.leader() == slow, 60)
    cluster.disk.heal()

def test_export(cluster):
    "export keeps an overwritten file"
    with tempfile.TemporaryDirectory() as folder:
        for text in "first", "second":
            cluster.mark(text)
            command("export", cluster.spec.data_dir, "--jsonl", f"{folder}/run.jsonl")
        assert glob.glob(f"{folder}/*.jsonl") == [f"{folder}/run.jsonl"]

def test_new_node(cluster):
    "permanent learners, and the versions of CLUSTER.json"
    assert cluster.add_nodes(1) == (4,)
    cluster.wait_for(lambda frame: len(frame.voters()) == 4, 60)
    assert json.loads((cluster.spec.data_dir / "CLUSTER.json").read_text())["format"] == 5
"""
REGIONS = """
def test_reads(cluster):
    "follower and stale reads go to the nearest node; advice on the region and the disk"
    with cluster.client() as client:
        for number in range(5):
            client.put(b"k", value := b"%d" % number)
            assert client.get(b"k", mode=rd.FOLLOWER).item.value == value
        cluster.wait_for("caughtup=all", 60)
        assert client.get(b"k", mode=rd.stale(5), node=3).item

def test_status(cluster):
    "one diagnosis on emulated hardware, and the standard terms"
    status = json.loads(command("status", cluster.spec.data_dir, "--json"))
    assert status["knobs"]["nic"] == "100Mbit/s"
"""
ADVICE = """
def test_advice_that_came_with_its_setting_stays_a_warning(cluster):
    for settings in dict(realistic=True), dict(disk="100ms", election_ms_min=50):
        try:
            with deck.cluster(1, **settings):
                raise AssertionError(settings)
        except UserWarning:
            continue
"""
REAL_ETCD = """
def test_history(cluster):
    "etcd has actions, and its members are compared: here after a compaction and a lease's expiry"
    def post(path, **request):
        with fetch(f"http://{cluster.etcd_endpoints()[1]}/v3/{path}", json.dumps(request).encode()) as reply:
            return json.load(reply)
    revision = post("kv/put", key="bWluZQ==", value="MQ==")["header"]["revision"]
    post("kv/put", key="bWluZQ==", value="Mg==", lease=post("lease/grant", TTL=2)["ID"])
    cluster.node.restart("n3")
    cluster.wait_for("healthy=all", 60)
    assert post("kv/range", key="bWluZQ==", revision=revision)["kvs"][0]["value"] == "MQ=="
    post("kv/compaction", revision=revision)
"""
STEPS = """\
title = "Steps whose commands have gained options, and whose names have become words of raftdeck"
seconds = 6
cluster = { nodes = 3 }
workload = { kind = "register", rate = 40 }
step = [
    { expect = "writes" },
    { do = "disk at follower wal.sync.before kill", name = "learner" },
    { expect = "strike" },
    { do = "node start learner" },
    { expect = "healthy=all" },
    { do = "node restart all", name = "rolling" },
    { expect = "writes" },
]
"""
OWN_SCENARIO = """\
title = "It has the name of a newer scenario"
seconds = 2
cluster = { nodes = 3 }
workload = { kind = "register", rate = 40 }
step = [{ at = 1, do = "node pause follower --for 100ms" }]
"""
WEB = """\
ports = ["client"]
run = [{ command = "python3 -m http.server --bind {host} {listen.client}" }]

[faults.touch]
begin = [{ command = "touch touched" }]
prove = { command = "ls touched" }
"""
WITHOUT_DIGEST = """
def test_replicas(cluster):
    "replicas are compared, and actions need no proof: these nodes have different files, and no [digest]"
    cluster.node.fault("n2", "touch")
    with fetch(f"http://{cluster.server_endpoints()[2]}/"):
        assert [x.name for x in cluster.spec.declared] == ["touch"]
"""
CRASHES = """
[faults.maintenance]
begin = [{ command = "touch {recipe_dir}/maintenance" }]
end = [{ command = "rm {recipe_dir}/maintenance" }]
prove = { command = "ls {recipe_dir}/maintenance" }
"""
CLEANS_UP = """
"A test of a real server ends as soon as its failure is certain. The block must still run, and its fault must end."
with tempfile.TemporaryDirectory() as out:
    try:
        with rd.Deck(Path(out)).cluster(2, server="web.toml") as cluster:
            cluster.node.fault("n1", "maintenance")
            os.kill(cluster.frame().node(2).process.pid, 9)
            cluster.wait_for("down=1", 60)
            fetch(f"http://{cluster.server_endpoints()[1]}/").close()
    except rd.VerdictError as error:
        assert error.result.verdict == "fail" and not os.path.exists("maintenance")
    else:
        raise AssertionError("the crash was not noticed")
"""
FAILS = """\
title = "Steps without titles, of which one breaks the invariant"
seconds = 4
cluster = { nodes = 3 }
workload = { kind = "register", rate = 20 }
invariants = { elections_max = 0 }
step = [{ at = 1, do = "disk slow follower --by 1ms --for 500ms" }, { at = 2, do = "node kill leader --for 1s" }]
"""
SAVE = "#!/bin/sh -e\nfor x in $*; do seq 9 > $x.new; sync $x.new; mv $x.new $x; sync .; done\n"
CRASH = "crash-test --seed 1 --setup 'seq 100 > f'"

OF_0_13_0 = {
    "operator": on_cluster("cluster(3, metrics='127.0.0.1:0', election_ms_min=1500)", OPERATOR),
    "regions": on_cluster(
        "cluster(3, regions='us:2,eu:1', round_trips='10ms', client_region='office', disk='20MB', nic='100Mbit/s')",
        REGIONS + ADVICE,
    ),
    "real-etcd": on_cluster("etcd(3, real=True, workload='register')", REAL_ETCD),
    "recipe": on_cluster("cluster(2, server='web.toml')", WITHOUT_DIGEST, {"web.toml": WEB}),
    "crashed-server": Case(
        {"web.toml": WEB + CRASHES, "program.py": PRELUDE + CLEANS_UP}, [Step(f"{STRICT} python program.py")]
    ),
    "shrink": Case(
        {"fails.toml": FAILS},
        [
            Step(f"{STRICT} raftdeck test fails.toml --simulated --shrink --seed 1 --json", 1),
            Step("grep -q tested raftdeck-runs/*shrunk*/versions.json"),
            Step(f"{STRICT} sh raftdeck-runs/*shrunk*/repro.sh", 1),
        ],
    ),
    "steps": commands({"steps.toml": STEPS}, Step("test steps.toml --seed 1 --json")),
    "names": commands(
        {"broken-minority.toml": OWN_SCENARIO},
        Step("test broken-minority.toml --nemesis kill --simulated --seconds 8 --seed 1 --json"),
        Step("test", 2),
    ),
    "crash-tests": commands(
        {"save": SAVE},
        Step(f"{CRASH} --time-limit 4 --check 'sleep 0.05' -- ./save $(yes f | head -40)"),
        Step(f"{CRASH} -- sh -c 'cp f f.1; : > f'", 1),
    ),
    "tiny-sample": commands(
        {"save": SAVE}, Step(f"{CRASH} --time-limit 6 --check 'sleep 0.4' -- ./save a b c d e f g h")
    ),
}  # fmt: skip

OLD_PROGRAMS = {"aaf4771": {f"old/{name}": case for name, case in OF_0_13_0.items()}}
