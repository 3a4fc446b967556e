"""The short run of pairs of faults on real processes (docs/contributing/testing.md)."""

import pytest

from cluster.emulator.faults.table import ACTIONS_BY_NAME
from tests.cluster.pairs.plan import Pair, Plan, fault_of
from tests.cluster.pairs.run import try_pairs, try_seed

pytestmark = [pytest.mark.process, pytest.mark.long(10), pytest.mark.timeout(600)]


@pytest.mark.parametrize(("seed", "count"), [(3, 3), (68, 4)])
def test_when_one_of_two_faults_ends_the_cluster_behaves_as_under_the_other(seed, count, tmp_path):
    if failure := try_seed(seed, tmp_path, count):
        again = f"python -m tests.cluster.pairs.run {seed} --pairs {count}"
        pytest.fail(f"{failure}\nevidence: {tmp_path}\nto repeat: {again}", pytrace=False)


@pytest.mark.long(10, core=True)
def test_the_pairs_that_once_failed_pass_whatever_the_seeds_draw(tmp_path):
    def fault(name, *, is_mild=False, **options):
        return fault_of(ACTIONS_BY_NAME[name], 1, 3, is_mild=is_mild, **options)

    delay = fault("net-delay", is_mild=True)
    pairs = [
        Pair(fault("net-bandwidth", messages="Append"), delay, False, 1),
        Pair(fault("disk-slow", for_ms=500), delay, False, 2),
        Pair(fault("net-isolate"), fault("descriptors"), True, 2),
        Pair(fault("stop"), fault("memory"), False, 2),
        Pair(fault("disk-at"), fault("disk-fail"), True, 2),
    ]
    plan = Plan(0)
    plan.size, plan.has_ports = 3, False
    assert try_pairs(plan, pairs, tmp_path) is None
