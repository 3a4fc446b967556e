"""No story accuses a step of a real library's Raft, although the store on top of it has a planted mistake.

The bridge lets hashicorp/raft keep only four entries after a snapshot, which exposes two problems of the library. In
seed 2, a follower with a longer log installs a snapshot and then refuses every append, so the leader sends that
snapshot without end. The test therefore waits only 1,000 steps per node for this library's progress. In seed 104, a
follower installs a late snapshot that is older than its own, and panics with `log not found`.
"""

import os
import subprocess
import sys

import pytest

from cluster.testing.sim.guests.causes import inquire
from cluster.testing.sim.guests.choice import adapted
from cluster.testing.sim.guests.plan import draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.story import short_story
from cluster.testing.sim.guests.world import run_guest
from tests.support.paths import GUEST_NODES
from tests.support.pinned import offline_go
from tests.support.suites import sized
from tests.support.tools import need

pytestmark = [pytest.mark.process, pytest.mark.long(30), pytest.mark.timeout(7200)]
ENVIRONMENT = dict(os.environ)
"""With Go's caches in their usual places."""
WASI = {"GOOS": "wasip1", "GOARCH": "wasm"}
SNAPSHOT_LOOP_STEPS = 1000
"""Per node. In some seeds hashicorp/raft sends one snapshot without end, and the usual wait for progress takes minutes."""


def audit(words, seeds, **options):
    """Audit every seed, also those that pass."""
    wrong_answers = elections = 0
    with Processes(adapted(command_for(words, 120), print)) as processes:
        for seed in seeds:
            plan = draw_guest_plan(seed, **options)
            run = run_guest(plan, processes, journal=True)
            inquiry = inquire(plan, run)
            assert [f"{x.node} {x}" for x in inquiry.offences if x.is_proven] == [], f"seed {seed}"
            elections += any(x.topic == "win" for x in inquiry.audit.found.deeds)
            if run.failure:
                assert "the broken rule" not in "\n".join(short_story(plan, run)), f"seed {seed}"
                wrong_answers += run.failure.kind == "linearizable"
    assert wrong_answers
    assert elections > len(seeds) // 2


@pytest.mark.parametrize("status", ["true", "false"])
@pytest.mark.parametrize(
    ("library", "target"), [("etcd_raft", {}), ("hashicorp_raft", WASI)], ids=["etcd", "hashicorp"]
)
def test_no_step_of_a_raft_in_go_is_accused(library, target, status, tmp_path, monkeypatch):
    if library == "hashicorp_raft":
        monkeypatch.setattr("cluster.testing.sim.guests.world.LIVENESS_STEPS", SNAPSHOT_LOOP_STEPS)
    module, program = GUEST_NODES / library, str(tmp_path / "program")
    variables = ENVIRONMENT | offline_go(module) | target
    subprocess.run(["go", "build", "-o", program, "."], cwd=module, env=variables, check=True)
    seeds = range(1, 101) if status == "true" else range(101, 201)
    audit([program, "-drop-cas", f"-status={status}"], sized(range(101, 104), seeds))


@pytest.mark.long(10)
def test_no_step_of_pysyncobj_is_accused():
    need("pysyncobj")
    nemesis = ["partition", "one-way", "loss", "delay", "pause", "kill"]
    words = [sys.executable, GUEST_NODES / "pysyncobj_node.py", "--drop-cas"]
    audit(words, range(1, sized(4, 201)), nemesis=nemesis, ordered_links=True)
