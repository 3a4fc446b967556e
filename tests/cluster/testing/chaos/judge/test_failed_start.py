"""A node that stays down after a power cut is explained by the files that the cut changed."""

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import CutTruth, FaultTruth
from cluster.testing.chaos.evidence.record import Evidence, Sample
from cluster.testing.chaos.judge.failed_start import with_lost_files
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.finding import Finding, Topic, Verdict

FILES = (("a/pid", "a/pid is empty"), ("a/n1-flags", "a/n1-flags is missing"))


def cause(state="starting", crashed=(1,), output="boot failed", earlier="kill"):
    cuts = (CutTruth(node=1, lost_files=FILES),)
    faults = {
        1: FaultTruth(1, earlier, (1,), earlier, 100, 200, None, 1, ""),
        2: FaultTruth(2, "disk-powercut", (1,), "cut", 1_500, 1_600, None, 1, "", own_files=cuts),
    }
    samples = [Sample(at_s, {1: x}, []) for at_s, x in enumerate(["leader", state, "down"], 1)]
    evidence = Evidence(Scenario("t"), 1, samples=samples, faults=faults)
    crashes = [Event(1, 2_500, "system", "crashed", node, "") for node in crashed]
    failed = Finding("recovery", Verdict.FAIL, output, topic=Topic.RECOVERY)
    return " ".join(with_lost_files(evidence, [failed], crashes)[0].cause.split())


@pytest.mark.parametrize("crashed", [[1], []])
def test_a_start_that_crashes_or_hangs_names_the_files(crashed):
    assert cause(crashed=crashed) == (
        "n1 did not come back from `cut` at 1.5 s. After the cut: a/pid is empty. a/n1-flags is missing."
    )


def test_a_file_that_the_server_mentions_comes_first():
    assert 'cut: a/n1-flags is missing. The output mentions "flags".' in cause(
        output="cannot read flags"
    )


@pytest.mark.parametrize("given", [{"state": "leader"}, {"crashed": [2]}, {"earlier": "disk-lie"}])
def test_no_sync_is_blamed_without_evidence(given):
    assert not cause(**given)
