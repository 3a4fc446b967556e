"""The example nodes with quorums and with gossip, and the experiments of their lessons."""

import json
import subprocess
import sys

import pytest

from cluster.bench.claims.claims import table
from cluster.external.maelstrom.journal import Sent, Step
from cluster.testing.sim.campaigns.programs import GuestProfile, run_seeds
from cluster.testing.sim.guests.outcome import GuestOutcome
from cluster.testing.sim.guests.processes import command_for
from dashboard.cli.main import main
from dashboard.course import catalogue, lesson
from dashboard.course.example_experiments import delays_ms, slow_write
from dashboard.course.own_raft import EXAMPLES, copy
from dashboard.course.player import Answer
from wal.common.quantities import MS


def test_overlapping_quorums_let_a_later_read_return_an_older_value():
    *_, first, second, verdict = slow_write(None)
    assert ("returns 2" in first, "returns 1" in second) == (True, True)
    assert verdict == "linearizable: fail"


def test_a_read_that_waits_for_its_repair_hides_the_unfinished_write():
    *_, first, _, verdict = slow_write(None, wait=True)
    assert ("no answer" in first, verdict) == (True, "linearizable: pass")


def test_an_update_reaches_a_node_with_the_first_message_that_has_it():
    def step(ms, node, **body):
        cause = Sent(1, 0, 0, "", "", "", json.dumps(body).encode())
        return Step(ms * MS, node, 1, cause, b"")

    journal = [step(10, 1, message=7), step(15, 2, updates=[]), step(30, 2, updates=[7])]
    journal += [step(40, 2, updates=[7]), step(90, 3, updates=[7])]
    assert delays_ms(GuestOutcome(journal=journal)) == [[0, 20, 80]]


def test_a_simulated_answer_is_not_called_measured():
    assert str(Answer("Q?", "ms", None, "471", True, is_simulated=True)) == "Simulated: 471 ms."


@pytest.mark.parametrize("name", ["quorums", "gossip"])
def test_the_rules_of_a_claim_ask_the_questions_of_its_lesson(name):
    rules = " ".join(text for one in table().claim if one.run == name for text in one.let.values())
    steps = [step for step in lesson.load(catalogue.find(name)).step if step.ask]
    assert all(step.simulated and f"question='{step.ask}'" in rules for step in steps)


@pytest.mark.long(1)
@pytest.mark.process
@pytest.mark.parametrize(("name", "flag"), [("quorums", "-r4"), ("gossip", "--peers=0")])
def test_a_node_refuses_a_flag_that_cannot_work(name, flag):
    body = {"type": "init", "msg_id": 1, "node_id": "n0", "node_ids": ["n0", "n1", "n2"]}
    done = subprocess.run(
        [sys.executable, "-I", "-S", EXAMPLES[name], flag],
        input=json.dumps({"src": "c0", "body": body}), capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode
    assert not done.stdout
    assert "from 1 to 3" in done.stderr or "at least 1" in done.stderr


@pytest.mark.process
@pytest.mark.long(3)
def test_gossip_converges_after_partitions_and_loss(tmp_path):
    program = copy("gossip", tmp_path)
    profile = GuestProfile(command_for([program]), (), "broadcast", {}, 4, ("partition", "loss"))
    campaign = run_seeds(profile, [1])
    assert (campaign.failures, campaign.undecided) == ([], 0)


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize(
    ("name", "workload"), [("gossip", "broadcast"), ("quorums", "read_write.py")]
)
def test_an_example_passes_on_real_processes(name, workload, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    copy("read-write", tmp_path)
    flags = f"-w {workload} -n 3 --rate 20 --time-limit 3 --settle 3 --bin {copy(name, tmp_path)}"
    assert main(["test", *flags.split(), *(["--", "--wait"] if name == "quorums" else [])]) == 0
