"""The last read of a bank must fit its transfers."""

import io
import itertools

import pytest

from cluster.testing.chaos.evidence.record import HISTORY, Evidence
from cluster.testing.chaos.report.result import judge_directory
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.budget import Budget
from cluster.testing.check.recorder import HistoryRecorder


@pytest.mark.parametrize(
    ("moved", "verdict"), [(0, "fail"), (9, "fail"), (10, "pass"), (15, "pass"), (17, "fail")]
)
def test_a_bank_with_the_right_total_must_also_keep_its_transfers(tmp_path, moved, verdict):
    recorder = HistoryRecorder(stream := io.StringIO(), itertools.count().__next__, "bank")
    recorder.ok(recorder.invoke("read", 0), (100, 100))
    for _ in range(10):
        recorder.ok(recorder.invoke("transfer", 0, (0, 1, 1)), (0, 1, 1))
    recorder.info(recorder.invoke("transfer", 0, (0, 1, 5)), "timeout")
    recorder.fail(recorder.invoke("transfer", 0, (0, 1, 7)), "conflict")
    recorder.ok(recorder.invoke("read", 0), (100 - moved, 100 + moved))
    (tmp_path / HISTORY).write_text(stream.getvalue())
    Evidence(Scenario(""), 1, model="bank").save(tmp_path)
    assert judge_directory(tmp_path, Budget()).verdict == verdict
