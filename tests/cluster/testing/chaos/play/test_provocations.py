"""Situations that a workload brings about on purpose, against servers in memory."""

import pytest
from msgspec.structs import replace

from cluster.testing.chaos.workloads.own.judging import judge_by_file
from cluster.testing.check.budget import Budget
from cluster.testing.check.history import Status
from cluster.testing.kinds.program.judges import check_answered
from tests.planted.promises.world import World
from tests.planted.verdicts import STAND_INS

pytestmark = pytest.mark.long(1, core=True)
SECONDS = 10


def problems(workload, **flaws):
    return [(one.judge, one.verdict) for one in World(str(workload), 1, SECONDS, **flaws).play()]


def test_a_loss_fails_although_later_writes_cover_it():
    assert problems("judged_setting.py") == []
    assert problems("judged_setting.py", forgets=True) == [("judge", "fail")]


@pytest.mark.parametrize("name", ["setting.py", "judged_setting.py"])
def test_a_loss_in_the_last_crash_says_how_to_allow_data_that_expires(name, tmp_path):
    (found,) = World(name, 1, SECONDS, forgets=True).play()
    assert "read_only_types = []" in found.advice
    (path := tmp_path / name).write_text(f"{(STAND_INS / name).read_text()}read_only_types = []\n")
    assert problems(path, forgets=True) == []


@pytest.mark.parametrize(
    "design",
    [
        {},
        {"delivers_once": True},
        {"redelivery_s": 300},
        {"redelivery_s": 300, "one_at_a_time": True},
    ],
    ids=str,
)
def test_a_queue_passes_only_if_it_delivers_again_in_time(design):
    assert problems("client queue", **design) == [("redelivery", "unknown")] * bool(design)


def test_a_queue_without_ack_owes_no_redelivery():
    assert calm_queue(acks=False) == []


def test_a_queue_may_take_the_usual_time_to_deliver_again_without_any_time_to_settle():
    world = World("client queue", 1, SECONDS, one_at_a_time=True)
    old = world.evidence.scenario
    world.evidence.scenario = replace(old, workload=replace(old.workload, settle_s=0))
    assert world.play() == []


@pytest.mark.parametrize(
    ("design", "judges"),
    [
        ({"lists_from_s": SECONDS + 8}, []),
        ({"discards_commits": True}, ["kafka", "last reads"]),
        ({"lists_only": "3"}, ["last reads"]),
    ],
    ids=str,
)
def test_commits_may_lag_but_must_be_listed_at_the_end(design, judges):
    assert problems("kafka", **design) == [(judge, "unknown") for judge in judges]


@pytest.mark.parametrize(
    ("design", "verdicts"), [({"redelivery_s": 60}, []), ({"delivers_once": True}, ["fail"])]
)
def test_a_queue_is_held_to_its_declared_time_of_redelivery(design, verdicts):
    world = World("client queue", 1, SECONDS, **design)
    old = world.evidence.scenario
    world.evidence.scenario = replace(old, workload=replace(old.workload, redelivery_s=60))
    assert [one.verdict for one in world.play()] == verdicts


def test_a_counter_tells_how_much_its_unknown_adds_can_hide():
    world = World("g-counter", 1, SECONDS)
    assert world.play() == []
    assert any("the sum open by" in note for one in world.evidence.found for note in one.notes)


def test_only_the_readers_send_while_the_clients_are_held():
    def hold():
        yield 0.1
        with world.clients.scheduler.held():
            yield 1
        yield 1
        world.clients.scheduler.stop()

    world = World("lin-kv", 1, SECONDS)
    world._faults = hold
    assert world.play() == []
    sent = world.clients.attempts()
    assert {one.kind for one in sent if 0.1 < one.began_s < 1.1} == {"read"}
    assert any(one.is_change for one in sent if 1.1 <= one.began_s < 1.3)


def test_a_cas_may_fail_with_another_definite_error_whatever_the_key_holds():
    assert problems("lin-kv", aborts=True) == []


def test_a_judge_sees_only_the_requests_of_its_file(tmp_path):
    text = (STAND_INS / "judged_setting.py").read_text()
    (path := tmp_path / "own.py").write_text(
        f"{text}    assert sum(x.type == 'read' for x in operations) == 6\n"
    )
    assert problems(path) == []


def test_a_final_with_unique_numbers_is_not_repeated_and_the_verdict_says_so(tmp_path):
    text = (STAND_INS / "judged_setting.py").read_text()
    (path := tmp_path / "own.py").write_text(
        text.replace("final(client):", "final(client):\n    client.unique()")
    )
    world = World(str(path), 1, SECONDS)
    assert (world.play(), world.life) == ([], 2)
    assert "no read could be repeated" in world.evidence.notes[-1]


def test_a_node_that_drops_an_echo_fails_unless_a_fault_struck():
    world = World("echo", 1, SECONDS)
    assert not world.play()
    assert world.history.count(Status.INFO)
    assert not list(check_answered(world.evidence, world.history))
    world.evidence.faults.clear()
    assert [one.verdict for one in check_answered(world.evidence, world.history)] == ["fail"]


PROBE = """\
    yield {"type": "write", "key": 2, "value": 1}
    yield {"type": "read", "key": 2}
"""
FINAL_READ = '    yield {"type": "read", "key": 1}\n'


def edited_setting(tmp_path, old, new):
    text = (STAND_INS / "judged_setting.py").read_text()
    assert old in text
    (path := tmp_path / "own.py").write_text(
        text.replace(old, new).replace("op.is_final", "op.is_final and op.type == 'read'")
    )
    return str(path)


def test_a_cache_may_forget_what_final_wrote(tmp_path):
    world = World(edited_setting(tmp_path, FINAL_READ, PROBE), 1, SECONDS, forgets=True)
    assert (world.play(), world.life) == ([], 2)
    assert "a loss may be hidden" in world.evidence.notes[-1]


def test_a_store_must_keep_what_final_read_before_it_wrote(tmp_path):
    path = edited_setting(tmp_path, FINAL_READ, FINAL_READ + PROBE)
    assert problems(path) == []
    assert problems(path, forgets=True) == [("judge", "fail")]


def test_a_judge_that_allows_a_loss_in_an_outage_gets_a_warning(tmp_path):
    allowance = """\
    if not [op for op in operations if op.type == "write" or not op.ok][-1].ok:
        return
    written ="""
    path = edited_setting(tmp_path, "    written =", allowance)
    world = World(path, 1, SECONDS, forgets=True)
    assert world.play() == []
    (found,) = judge_by_file(world.history, path, Budget()).findings
    assert "warning: after one more crash" in found.notes[0]


def calm_queue(**design):
    def calm():
        yield 3
        world.clients.scheduler.stop()

    world = World("client queue", 1, SECONDS, **design)
    world._faults = calm
    return [(one.judge, one.verdict) for one in world.play()]


def test_redelivery_is_tested_in_a_run_without_errors():
    assert calm_queue() == []
    assert calm_queue(delivers_once=True) == [("redelivery", "unknown")]
