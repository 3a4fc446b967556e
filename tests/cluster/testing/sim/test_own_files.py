"""Simulated power cuts reach a program's own files, and the same seed gives the same run."""

import json
import re
from dataclasses import replace

import pytest

from cluster.testing.chaos.scenario.script import Traffic
from cluster.testing.sim.campaigns import programs
from cluster.testing.sim.campaigns.campaign import Campaign
from cluster.testing.sim.campaigns.programs import GuestProfile, run_seeds
from cluster.testing.sim.guests import own_files
from cluster.testing.sim.guests.outcome import GuestOutcome, Note
from cluster.testing.sim.guests.plan import GuestPlan, draw_guest_plan
from cluster.testing.sim.guests.processes import Processes
from cluster.testing.sim.guests.schedule import MOMENTS, GuestFault
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.world.plan_file import decode_as, encode_plan
from cluster.testing.sim.world.schedule import DEATHS, FaultKind
from tests.cluster.testing.sim.adapted import NODES, under_adapter
from tests.cluster.testing.sim.directories import working_directory  # noqa: F401
from tests.support.paths import ROOT
from wal.common.quantities import MS, SECOND

pytestmark = [pytest.mark.process, pytest.mark.tracing]
TRAFFIC = Traffic(kind="g-set", rate=20, concurrency=1, settle_s=1)
CUT = GuestFault(0, SECOND // 2, FaultKind.POWER, "all", 10 * MS, nodes=(1,))
PLAN = GuestPlan(
    1, 1, TRAFFIC, SECOND, faults=(CUT,), kills="always", own_files="ext4", own_files_version=2
)
TRACING = """
import json, os, sys
trace, elements = open(os.environ["PLACE"] + "/trace", "a", buffering=1), []
for line in sys.stdin:
    trace.write(line)
    message = json.loads(line)
    body = message["body"]
    elements += [body["element"]] if "element" in body else []
    reply = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    reply |= {"echo": {"echo": body.get("echo")}, "read": {"value": elements}}.get(body["type"], {})
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)
"""


def store(words):
    name, *arguments = words.split()
    return Processes(under_adapter(NODES / "ordinary" / name, *arguments))


def losses(run):
    return [each.lost for each in run.journal if isinstance(each, Note) and each.kind == "power"]


def drawn(seed, **fields):
    return replace(draw_guest_plan(seed, TRAFFIC, nodes=1, nemesis=["powercut"]), **fields)


@pytest.mark.long(3, core=True)
def test_a_cut_loses_unsynced_appends_and_a_kill_or_an_older_schedule_does_not():
    older = json.loads(encode_plan(PLAN))
    del older["plan"]["own_files"]
    kill = replace(PLAN, faults=(replace(CUT, kind=FaultKind.CRASH),))
    with store("stores.py append sync") as processes:
        first, again = (run_guest(PLAN, processes, journal=True) for _ in range(2))
        assert run_guest(kill, processes).failure is None
        assert run_guest(decode_as(GuestPlan, json.dumps(older)), processes).failure is None
        assert processes.started == 2  # one without a watcher, and one for all other lives
    assert first.failure.is_of_history
    assert losses(first)[0].endswith("writes, without a sync of set")
    assert (again.digest, losses(again)) == (first.digest, losses(first))


RELEASED = json.loads((ROOT / "tests/releases/own-files-schedules.json").read_text())
"""Schedules that the release 3b16d369 has written, with what their runs did there."""


@pytest.mark.long(3, core=["stored0"])
@pytest.mark.parametrize("stored", [x for n, x in enumerate(RELEASED)])
def test_a_released_schedule_replays_unchanged_beside_a_new_one(stored):
    plan = decode_as(GuestPlan, json.dumps(stored["schedule"]))
    plans = (replace(plan, own_files_version=2), plan)
    with store(stored["program"]) as processes:
        new, old = (run_guest(x, processes, journal=True) for x in plans)
    assert (bool(old.failure), losses(old)) == (stored["fails"], stored["losses"])
    if old.failure:  # a run without a failure now goes on, to demand a write after the faults
        assert old.digest == stored["digest"]
    assert losses(new) != losses(old)


@pytest.mark.parametrize(
    "left_out",
    [
        pytest.param("waiting", marks=pytest.mark.long(3, core=True)),
        *(pytest.param(word, marks=pytest.mark.long(10)) for word in ("await", "callback")),
    ],
)
def test_a_cut_before_a_sync_finds_an_answer_that_did_not_wait_for_it(left_out):
    with store(f"stores.cjs {left_out}") as processes:
        assert run_guest(PLAN, processes).failure is None
        plans = (replace(PLAN, seed=n, faults=(replace(CUT, operations=1),)) for n in range(1, 9))
        early, run = next((x, run) for x in plans if (run := run_guest(x, processes)).failure)
        assert run.failure.is_of_history
        assert run_guest(replace(early, faults=run.struck), processes).digest == run.digest


@pytest.mark.long(3)
def test_a_mapped_file_leaves_the_verdict_unknown():
    with store("stores.py mapped") as processes:
        run = run_guest(PLAN, processes)
    assert run.failure is None
    assert "n0: set is mapped with mmap" in run.unknown


@pytest.mark.long(3)
def test_data_in_the_temporary_directory_leaves_the_verdict_unknown():
    with store("stores.py append sync place") as processes:
        run, again = run_guest(PLAN, processes), run_guest(PLAN, processes)
        assert not run_guest(replace(PLAN, faults=()), processes).unknown
    assert run.failure is None
    assert re.search(r"n0 keeps data in /.*/tmp/set, which no power cut reaches", run.unknown)
    assert again.unknown == run.unknown


@pytest.mark.long(10)
def test_a_system_without_a_watcher_leaves_the_verdict_unknown(monkeypatch):
    monkeypatch.setattr(own_files, "refusal", lambda: "it needs Linux")
    with store("stores.py append sync") as processes:
        run = run_guest(PLAN, processes)
    assert run.failure is None
    assert "cannot be watched here (it needs Linux)" in run.unknown


@pytest.mark.long(10)
def test_an_older_schedule_only_kills_a_program_that_never_syncs():
    plan = replace(PLAN, kills="stored")
    with store("stores.py append sync directory") as processes:
        run = run_guest(plan, processes)
    assert run.failure is None
    assert "power cuts were only kills" in run.warnings[0]
    with store("stores.py append flush") as processes:
        assert run_guest(plan, processes).failure.is_of_history


def campaign(words, seeds=range(1, 7), **options):
    name, *arguments = words.split()
    command = under_adapter(NODES / "ordinary" / name, *arguments)
    return run_seeds(GuestProfile(command, (name,), "g-set", nodes=1, **options), seeds)


@pytest.mark.long(3, core=True)
def test_a_program_that_never_syncs_fails_with_the_default_faults():
    assert campaign("stores.py append sync directory").verdict == "fail"


@pytest.mark.long(10)
@pytest.mark.parametrize("nemesis", [None, ("powercut",)])
def test_a_program_with_all_its_data_elsewhere_does_not_pass(nemesis):
    total = campaign("stores.py append sync place diary", nemesis=nemesis)
    assert total.verdict == "unknown"
    assert "/tmp/set, which no power cut reaches" in total.undecided_text


@pytest.mark.long(10)
@pytest.mark.parametrize(
    ("place", "workload"), [("RAFTDECK_NODE_DIR", "echo"), ("TMPDIR", "g-set")]
)
def test_a_program_that_never_syncs_its_trace_passes(place, workload, tmp_path):
    (tmp_path / "node.py").write_text(TRACING.replace("PLACE", place))
    profile = GuestProfile(under_adapter(tmp_path / "node.py"), ("node.py",), workload, nodes=1)
    total = run_seeds(profile, range(1, 7))
    assert (total.failures, total.why_undecided, total.verdict) == ([], "", "pass")
    assert ("powercut" in total.exercised.effects) == (place != "TMPDIR")


@pytest.mark.long(10)
def test_sqlite_passes_although_it_maps_the_index_of_its_log():
    total = campaign("stores.py database journal", nemesis=("powercut",))
    assert (total.failures, total.why_undecided, total.verdict) == ([], "", "pass")


@pytest.mark.parametrize("nemesis", [None, ("powercut",), ("kill",)])
def test_the_only_node_is_up_for_a_part_of_every_seed(nemesis):
    for seed in range(1, 60):
        plan = draw_guest_plan(seed, "g-set", nodes=1, nemesis=nemesis)
        # A fault that waits for one of the MOMENTS strikes only a node that works.
        deaths = [x for x in plan.faults if x.kind in DEATHS and x.after not in MOMENTS]
        moments = range(0, plan.safety_ns, plan.safety_ns // 100)
        up = [t for t in moments if not any(0 <= t - x.at_ns < x.duration_ns for x in deaths)]
        assert len(up) >= 10, seed


def test_a_probe_that_finds_nothing_keeps_the_reason_of_the_seed(monkeypatch):
    own = GuestOutcome(spared=1, has_other_files=True, unknown="unchecked", untested="unchecked")
    outcomes = iter((own, GuestOutcome()))
    monkeypatch.setattr(programs, "run_guest", lambda *_: next(outcomes))
    monkeypatch.setattr(GuestProfile, "plan", lambda *_: PLAN)
    total = campaign("stores.py append", seeds=[1])
    assert (total.verdict, total.why_untested) == ("unknown", "unchecked")
    assert next(outcomes, None) is None


def test_one_seed_whose_cuts_missed_the_data_decides_the_verdict():
    total = Campaign(seeds=99)
    total.merge(Campaign(seeds=1, undecided=1, why_untested="set is mapped"))
    assert total.verdict == "unknown"
    assert total.undecided_text.endswith("set is mapped")


@pytest.mark.long(30)
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("words", "model"),
    [
        ("stores.py append flush", "ext4"),
        ("stores.py append waiting", "ext4"),
        ("stores.py rename directory", "ext4"),
        ("stores.py rename sync directory", "ext4"),
        ("stores.py rename sync", "ext4"),
        ("stores.py rename sync", "strict"),
        ("stores.py overwrite", "ext4"),
        ("stores.py database sync", "ext4"),
        ("stores.cjs sync", "ext4"),
    ],
)
def test_a_store_that_is_not_durable_fails_and_repeats_in_new_processes(words, model):
    with store(words) as processes:
        plans = (drawn(seed, own_files=model) for seed in range(1, 40))
        plan, run = next((x, run) for x in plans if (run := run_guest(x, processes)).failure)
    with store(words) as processes:
        pinned = run_guest(replace(plan, faults=run.struck), processes, journal=True)
    assert run.failure.is_of_history
    assert (pinned.digest, any(losses(pinned))) == (run.digest, True)


@pytest.mark.long(30)
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "words",
    [*(f"stores.py {x}" for x in ("append", "synchronous", "rename", "database")), "stores.cjs"],
)
def test_a_durable_store_passes_and_repeats(words):
    with store(words) as processes:
        runs = [run_guest(drawn(seed), processes) for seed in (1, 3, 4, 1)]
    assert [(run.failure, run.unknown) for run in runs] == [(None, "")] * 4
    assert runs[0].digest == runs[-1].digest
    assert sum(run.exercised.interrupted for run in runs)


def test_a_schedule_may_quote_the_version_of_its_files():
    text = encode_plan(draw_guest_plan(1, "echo"))
    quoted = text.replace('"own_files_version": 2', '"own_files_version": "1"')
    assert decode_as(GuestPlan, quoted).own_files_version == 1
