"""What a gateway tells a test about the records and requests that wait during a fault."""

import asyncio
import time
from concurrent.futures import Future

import pytest

from cluster.common.files.arrivals import QUEUED, open_arrivals
from cluster.services.common.activity import Activity
from cluster.services.kafka.server import _Produced
from node.dlog.records import Record


@pytest.mark.parametrize(
    ("earlier_ages_s", "age_s", "has_waited"),
    [([0] * 5, 0, False), ([0] * 5, 9, True), ([0], 9, False), ([200] * 9, 9, False)],
    ids=["fresh", "waited", "too few to trust", "times of events"],
)
def test_the_next_leader_dates_a_record_that_has_waited(
    tmp_path, monkeypatch, earlier_ages_s, age_s, has_waited
):
    now_ns = time.time_ns()
    monkeypatch.setattr(time, "time_ns", lambda: now_ns - 60 * 10**9)
    activity = Activity(tmp_path, 1)
    monkeypatch.setattr(time, "time_ns", lambda: now_ns)
    monkeypatch.setattr(time, "monotonic_ns", lambda: 100 * 10**9)
    for each_s in (*earlier_ages_s, age_s):
        activity.note_records([Record(None, time_ms=now_ns // 10**6 - each_s * 1000)])
    assert round(open_arrivals(tmp_path)[QUEUED] / 1e9) == (100 - age_s if has_waited else 0)


def test_a_produce_is_open_while_it_waits_for_a_replica(tmp_path):
    async def announced_until_ns():
        _Produced(None, None, Activity(tmp_path, 1), None).add(None, Future())
        await asyncio.sleep(0)
        return open_arrivals(tmp_path)[1]

    began_ns = time.monotonic_ns()
    assert asyncio.run(announced_until_ns()) > began_ns
