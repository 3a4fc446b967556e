"""The commands that both sides run: on a release's own files, and on small programs with ordinary habits."""

import io
import tarfile
from functools import cache
from pathlib import PurePath

from tests.releases.behaviour.commands import Case, Step
from tests.releases.behaviour.correct_programs import CORRECT
from tests.releases.behaviour.old_programs import OLD_PROGRAMS
from tests.releases.behaviour.queries import tables
from tests.releases.history import git

ECHO = """\
#!/usr/bin/env python3
import json, os, sys
from pathlib import Path
HABIT
for line in sys.stdin:
    request = json.loads(line)
    body = request["body"]
    body |= {"type": body["type"] + "_ok", "in_reply_to": body.pop("msg_id")}
    print(json.dumps({"src": request["dest"], "dest": request["src"], "body": body}), flush=True)
"""
BESIDE = {"conf/node.json": "{}", "shared.py": "", "logs/earlier.log": "earlier\n"}
WRITES = """\
named, option, existing, absolute, folder = sys.argv[1:]
os.makedirs(folder, exist_ok=True)
beside = Path(__file__).with_name("beside.txt")
for name in named, option.partition("=")[2], existing, absolute, f"{folder}/up", beside, "unnamed.txt":
    print("up", file=open(name, "a"))
"""
READS = """\
import shared
print("é", open("conf/node.json").read(), open(sys.argv[1]).read(), file=sys.stderr)
assert Path(__file__).resolve().parent == Path.cwd()
"""
HABITS = {
    "reads": (READS, "./logs/earlier.log"),
    "writes": (WRITES, 'events.txt --log=logs/new.log logs/earlier.log "$PWD/absolute.txt" out'),
}
"""What a program does at its start, and its arguments."""
STATUS_FIELDS = (
    "peers members voters votes learners quorum config state log snapshot nodes match next"
)
RECIPE = """\
ports = ["client"]
run = [{ command = "python3 -m http.server --bind {host} {listen.client} -d {recipe_dir}" }]
"""
FETCH = """\
import http.client, os
server = http.client.HTTPConnection(os.environ["RAFTDECK_ENDPOINTS"])
server.request("GET", "/web.toml")
open("fetched", "wb").write(server.getresponse().read())
"""
READ_TOML = r"""
import os, re, shutil, tomllib
from pathlib import Path
from cluster.chaos.scenario import load
from cluster.kinds.server.find import find_server
shutil.which = lambda name, **_: "/bin/sh"  # stands in for each server
for path in sorted(Path().rglob("*.toml")):
    os.environ.update(dict.fromkeys(re.findall(r"{env\.(\w+)}", path.read_text()), "/"))
    if "title" in (document := tomllib.loads(path.read_text())):
        needs_server = document.get("workload", {}).get("kind") == "queue"
        print(path, load(path, **({"server": "etcd"} if needs_server else {})).seconds)
    else:
        server = find_server(path)
        for member in server.members or [server]:
            print(path, list(member.recipe.ports), list(member.recipe.commands()))
"""
SIMULATE = "raftdeck sim run --json --jobs 1 --no-shrink"


def exact(*lines):
    return [Step(line, is_exact=True) for line in lines]


def with_json(*lines):
    return [Step(f"raftdeck {line} --json") for line in lines]


def habits():
    runners = {
        "simulated": f"{SIMULATE} --seeds 1 --rate 2 --nemesis none",
        "real": "raftdeck test --json --seed 1 --seconds 2 --rate 10 --client-timeout 60",
    }
    for name, (habit, arguments) in HABITS.items():
        files = BESIDE | {"echo.py": ECHO.replace("HABIT", habit)}
        for kind, runner in runners.items():
            line = f"{runner} --bin ./echo.py -w echo -n 1 -- {arguments}"
            yield f"habits/{name}/{kind}", Case(files, [Step(line)])


def scripts():
    session = [
        *with_json("up -n 1 --detach --data data", "kv put k v", "kv cas k v w", "kv range"),
        Step("raftdeck kv get absent", 1),
        Step("raftdeck kv frobnicate", 2),
        *with_json("""dlog produce orders '{"n": 8}' '{"n": 5}'""", "dlog ls", "leader show"),
        *exact("raftdeck kv get k", "raftdeck dlog consume orders"),
        *exact("raftdeck sql -f json 'SELECT \"offset\", n + 1 FROM orders ORDER BY 1'"),
        *with_json("load --ops 20 --history history.jsonl", "check history.jsonl --model register"),
        *with_json("config show", "snapshot save backup", "down", "wal verify data/n1"),
    ]
    yield "scripts/cluster", Case({}, session)
    query = "raftdeck sql \"SELECT *, qty * cost, '=' || item FROM 'rows.csv' ORDER BY id\""
    forms = (f"{query} {x}" for x in ("-f csv", "-f csv --raw", "-f json", "-o saved.parquet"))
    steps = exact(*forms, "raftdeck sql -f csv \"DESCRIBE 'saved.parquet'\"")
    yield "scripts/sql", Case(tables(1), [*steps, Step("raftdeck sql 'SELECT absent'", 2)])
    crash = (
        "raftdeck crash-test --json --seed 1 --setup 'echo old > f' --check 'test -s f' -- ./save"
    )
    for name, code, save in (
        ("careless", 1, "echo new > f"),
        ("careful", 0, "echo new > g; sync g; mv g f; sync ."),
    ):
        yield f"scripts/{name}-save", Case({"save": f"#!/bin/sh\n{save}\n"}, [Step(crash, code)])
    run = Step("raftdeck run --json --seed 1 --server web.toml -n 1 -- python fetch.py")
    yield (
        "scripts/server",
        Case({"web.toml": RECIPE, "fetch.py": FETCH}, [run, *exact("cat fetched")]),
    )


def programs(course):
    raft, status = course["reference_raft.py"], 'self.send("raftdeck", status'
    assert status in raft
    more = f"{status} | dict.fromkeys({STATUS_FIELDS.split()} if self.role == 'leader' else [], sorted(self.votes))"
    for name, text, options, code in (
        ("raft", raft, "--seeds 2 -n 3", 0),
        ("raft-with-more-status", raft.replace(status, more), "--seeds 3 -n 3 --rate 5 --nemesis partition", 0),
        ("raft-without-status", raft.replace("node.report()", "pass"), "--seeds 2 -n 3", 0),
        ("gossip", course["gossip_node.py"], "--seeds 1 -n 3 --rate 5 -w broadcast", 0),
        ("small-quorums", course["quorum_node.py"], "--seeds 2 -n 3 --nemesis partition -- -r 1 -w 1", 1),
    ):  # fmt: skip
        step = Step(f"{SIMULATE} --bin ./mine.py {options}", code)
        yield f"programs/{name}", Case({"mine.py": text}, [step])


def scenarios(files):
    """Four share a command, whose start costs as much as a scenario. The simulator cannot play figure 8."""
    real = [name for name in files if name.startswith("figure-8")]
    rest = [name for name in files if name not in real]
    for names in (real, *(rest[at : at + 4] for at in range(0, len(rest), 4))):
        mode = "" if names is real else "--simulated"
        steps = with_json(f"test {' '.join(names)} {mode} --seed 1 --junit junit.xml")
        yield "scenarios/" + "+".join(PurePath(x).stem for x in names), Case(files, steps)


def examples(files):
    """The recipes and scenarios of real servers are only read, because few machines have those servers."""
    for name in files:
        if name.startswith("python/"):
            yield f"examples/{name}", Case(files, exact(f"python {name}"))
    tickets = "python -m pytest -p no:cacheprovider test_tickets.py -k"
    yield (
        "examples/test_tickets.py",
        Case(files, [Step(f"{tickets} careful"), Step(f"{tickets} fast", 1)]),
    )
    yield "examples/recipes", Case(files | {"read.py": READ_TOML}, exact("python read.py"))


def files_of(release, folder):
    with tarfile.open(fileobj=io.BytesIO(git("archive", f"{release}:{folder}"))) as archive:
        return {x.name: archive.extractfile(x).read().decode() for x in archive if x.isfile()}


def scenario_folder(release):
    """Its place within the chaos engine differs between releases."""
    folders = git("ls-tree", "-rd", "--name-only", release, "cluster/chaos").decode().split()
    (folder,) = (x for x in folders if x.endswith("/scenarios"))
    return folder


@cache
def cases_of(release):
    etcd = files_of(release, "cluster/kinds/server/recipes")["etcd.toml"]
    return dict(
        [
            *habits(),
            *scripts(),
            *CORRECT.items(),
            *OLD_PROGRAMS.get(release, {}).items(),
            *programs(files_of(release, "dashboard/course")),
            *scenarios(files_of(release, scenario_folder(release))),
            *examples(files_of(release, "docs/examples") | {"etcd.toml": etcd}),
        ]
    )
