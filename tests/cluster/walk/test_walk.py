"""The short run of the operator's walk (docs/contributing/testing.md)."""

import pytest

from tests.cluster.walk.run import best_disk, run_walk

pytestmark = [pytest.mark.process, pytest.mark.long("walk"), pytest.mark.timeout(900)]


@pytest.mark.parametrize(("seed", "steps"), [(5, 30), (55, 20), (58, 20)])
def test_a_cluster_holds_what_the_model_holds_after_an_operators_actions(seed, steps, tmp_path):
    if failure := run_walk(seed, tmp_path, best_disk(), steps):
        journal = "".join(path.read_text() for path in tmp_path.glob("journal.txt"))
        again = f"python -m tests.cluster.walk.run {seed} --steps {steps}"
        pytest.fail(
            f"{journal}\nseed {seed}, {failure}\nevidence: {tmp_path}\nto repeat: {again}",
            pytrace=False,
        )
