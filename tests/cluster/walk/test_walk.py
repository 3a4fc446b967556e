"""The short run of the operator's walk (docs/contributing/testing.md)."""

import pytest

from tests.cluster.walk.run import best_disk, run_walk

pytestmark = [pytest.mark.process, pytest.mark.long(30), pytest.mark.timeout(900)]

WALKS = [
    (240, 23), (844, 15), (1094, 13), (1125, 6), (1366, 15), (682, 4), (669, 2), (111, 14), (2753, 6),
    (13, 14), (79, 12), (42, 4), (506, 8),
]  # fmt: skip
"""Seeds and their steps. Together they take nearly every kind of step, and switch syncs off and on."""


@pytest.mark.long(30, core=["240-23", "1125-6"])
@pytest.mark.parametrize(("seed", "steps"), WALKS)
def test_a_cluster_holds_what_the_model_holds_after_an_operators_actions(seed, steps, tmp_path):
    if failure := run_walk(seed, tmp_path, best_disk(), steps):
        journal = "".join(path.read_text() for path in tmp_path.glob("journal.txt"))
        again = f"python -m tests.cluster.walk.run {seed} --steps {steps}"
        pytest.fail(
            f"{journal}\nseed {seed}, {failure}\nevidence: {tmp_path}\nto repeat: {again}",
            pytrace=False,
        )
