"""Right nodes that must pass and wrong ones that must not, where a verdict is easy to get wrong."""

import io
import itertools
import json
from functools import partial

import pytest
from click.testing import CliRunner

from cluster.common.exits import CommandError
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.guests import GuestReport, Mistake, StatusChange
from cluster.testing.chaos.evidence.record import HISTORY, Evidence
from cluster.testing.chaos.play.scheduler import recorder_for
from cluster.testing.chaos.report.result import judge_directory
from cluster.testing.chaos.scenario.checks import check
from cluster.testing.chaos.scenario.tables import read_scenario
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.chaos.workloads.base import drive
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.kinds.program.overload import Overloads
from dashboard.cli.testing.check import check as check_command
from tests.cluster.testing.kinds.program.in_memory import answered_by, judged

CUT = [(1, 2), (2, 1)]
STOPPED = Event(sequence=1, unix_ms=0, kind="stopped", text="", cause="user", node=1)


def scenario(kind="unique-ids", rate=5, **tables):
    return read_scenario({"title": "", "workload": {"kind": kind, "rate": rate}, **tables})


def fault(action="net-partition", strikes=0):
    return FaultTruth(1, action, (1,), f"{action} n1", 0, 1, None, strikes, "")


def result_of(directory, kind, answer, **fields):
    """Judge the directory of a run in which `answer` was the node."""
    (directory / HISTORY).write_text(answered_by(answer, kind)[0])
    Evidence(
        scenario(kind, cluster={"nodes": 3}), 1, model=kind, **{"guests": GuestReport(), **fields}
    ).save(directory)
    return judge_directory(directory, Budget())


def unique(_, ids=itertools.count()):  # noqa: B008 - one counter for all calls
    return {"type": "generate_ok", "id": next(ids)}


@pytest.mark.parametrize("optional", [[], [1]])
@pytest.mark.parametrize(
    ("used", "stood", "verdict"),
    [
        ((), {1: CUT}, "pass"),
        (((2, 3), (3, 2)), {1: CUT}, "pass"),
        (((2, 1),), {1: CUT}, "unknown"),  # they talk, and the cut missed it
        ((), {}, "unknown"),  # the cut never stood between two running nodes
        (None, {1: CUT}, "unknown"),
    ],
)
def test_a_cut_needs_no_effect_if_its_links_are_never_used(
    tmp_path, used, stood, verdict, optional
):
    result = result_of(
        tmp_path, "unique-ids", unique, faults={1: fault()}, optional=optional,
        fault_links=stood, guests=GuestReport(used_links=used),
    )  # fmt: skip
    assert result.verdict == verdict
    assert ("the partition had nothing to cut" in str(result)) == (verdict == "pass")


def test_a_cut_of_unused_links_does_not_make_up_for_an_idle_fault(tmp_path):
    idle = FaultTruth(2, "node-pause", (1,), "node pause n1", 0, 1, None, 0, "")
    result = result_of(
        tmp_path, "unique-ids", unique, faults={1: fault(), 2: idle}, optional=[1, 2],
        fault_links={1: CUT}, guests=GuestReport(used_links=()),
    )  # fmt: skip
    assert result.verdict == "unknown"


@pytest.mark.parametrize(
    ("kind", "faults", "at_ms", "verdict"),
    [
        ("reply", {}, 1, "pass"),
        ("flood", {}, 1, "fail"),
        ("flood", {1: fault(strikes=1)}, -1, "fail"),
        ("flood", {1: fault(strikes=1)}, 1, "pass"),
        ("unread", {1: fault(strikes=1)}, 1, "pass"),
        ("output", {1: fault(strikes=1)}, 1, "fail"),
    ],
)
def test_what_a_correct_node_may_do_is_only_a_warning(tmp_path, kind, faults, at_ms, verdict):
    report = GuestReport(mistakes=(Mistake(1, at_ms, kind, "n1 did it"),))
    result = result_of(tmp_path, "unique-ids", unique, faults=faults, guests=report)
    assert result.verdict == verdict
    assert ("warning: n1 did it" in str(result)) == (verdict == "pass")


@pytest.mark.parametrize(
    ("later", "verdict"),
    [
        ([(2, 3, 7, 0), (3, 3, 7, 0)], "fail"),
        ([(2, 3, 7, 0), (3, 3, 7, 2)], "fail"),
        ([(2, 3, 7, 0), (2, 4, 7, 0)], "pass"),  # the others are a majority without this vote
        ([(2, 1, 7, 0), (3, 1, 7, 0)], "pass"),  # before the election, they can vote again
        ([(2, 3, 8, 0), (3, 3, 8, 0)], "pass"),
        ([(2, 3, 7, None), (3, 3, 7, None)], "pass"),
    ],
)
def test_the_votes_that_elected_a_leader_must_be_kept(tmp_path, later, verdict):
    """Each of `later` is a node, a time, a term and a vote."""
    statuses = [StatusChange(node, 0, "follower", 7, 1) for node in (2, 3)]
    statuses.append(StatusChange(1, 2, "leader", 7, 1))
    statuses += [StatusChange(node, at, "follower", term, vote) for node, at, term, vote in later]
    result = result_of(tmp_path, "unique-ids", unique, guests=GuestReport(tuple(statuses)))
    assert result.verdict == verdict
    assert ("n2,n3 forgot a vote for n1" in str(result)) == (verdict == "fail")


@pytest.mark.parametrize(
    ("fields", "verdict"),
    [
        ({}, "fail"),
        ({"faults": {1: fault()}, "fault_links": {1: CUT}}, "fail"),
        ({"faults": {1: fault("node-kill", 1)}}, "pass"),
        ({"events": [STOPPED]}, "pass"),
        ({"found": [Finding("complete", Verdict.UNKNOWN, "", topic=Topic.EARLY_END)]}, "unknown"),
    ],
)
def test_only_a_fault_excuses_an_unanswered_echo(tmp_path, fields, verdict):
    answers = iter(range(3))

    def hangs(body):
        return None if next(answers, None) is None else body | {"type": "echo_ok"}

    report = GuestReport(used_links=())
    assert result_of(tmp_path, "echo", hangs, guests=report, **fields).verdict == verdict


def test_the_hint_of_a_failed_step_replaces_that_of_the_scenario(tmp_path):
    result = result_of(tmp_path, "unique-ids", unique)
    result.evidence.scenario = scenario(hint="general")
    result.judgement.findings.append(
        Finding("steps", Verdict.FAIL, "step 1: no", topic=Topic.STEP, advice="special")
    )
    assert "general" not in str(result)
    result.judgement.findings.append(Finding("no crash", Verdict.FAIL, ""))
    assert "general" in str(result)


@pytest.mark.parametrize("name", ["txn-rw-register", "txn-list-append"])
def test_a_node_that_stores_nothing_does_not_pass_a_weak_level(name):
    def alone(body):
        own = {}
        for step in body["txn"]:
            f, key, value = step
            if f == "r":
                step[2] = own.get(key)
            else:
                own[key] = value if f == "w" else [*own.get(key, ()), value]
        return {"type": "txn_ok", "txn": body["txn"]}

    history = answered_by(alone, name, 8, consistency_models=("read-uncommitted",), key_count=50)
    verdict, findings = judged(*history)
    assert verdict == findings["writes are read"].verdict == "unknown"


def test_nodes_that_do_not_replicate_pass_a_weak_level_and_are_told_so():
    def local(store, body):
        for step in body["txn"]:
            step[2] = store[step[1]] = store.get(step[1]) if step[0] == "r" else step[2]
        return {"type": "txn_ok", "txn": body["txn"]}

    history = answered_by(
        partial(local, {}),
        "txn-rw-register",
        second=partial(local, {}),
        consistency_models=("read-committed",),
    )
    verdict, findings = judged(*history)
    assert verdict == "pass"
    assert findings["writes are read"].reason.endswith(", 0 of them through another node")


def test_a_stale_read_is_shown_with_the_write_that_it_misses():
    def forgets(body):
        return {"type": "write_ok"} if body["type"] == "write" else {"type": "error", "code": 20}

    finding = judged(*answered_by(forgets, "lin-kv"))[1]["linearizable"]
    read, write, *_ = finding.facts["culprits"]
    assert finding.reason.endswith("but it returned no value")
    assert "no such key" in read["text"]
    assert write["text"].startswith("write")


def test_kafka_clients_send_only_what_programs_expect():
    """A program may list -1 for a key without a commit, and may take the message 0 for a hole."""
    requests = []

    def answer(body):
        requests.append(body)
        if body["type"] == "list_committed_offsets":
            return {"type": "list_committed_offsets_ok", "offsets": dict.fromkeys(body["keys"], -1)}
        return None

    answered_by(answer, "kafka")
    assert {offset for body in requests for offset in body.get("offsets", {}).values()} == {0}
    assert min(body["msg"] for body in requests if "msg" in body) == 1


def test_an_error_without_a_code_is_a_timeout():
    """The library for Go leaves out the code 0."""
    _, findings = judged(*answered_by(lambda _: {"type": "error", "text": "late"}, "g-set"))
    assert findings["replies"].verdict == "pass"
    assert list(findings["availability"].facts["by_f"]["add"]) == ["info"]


@pytest.mark.parametrize("flags", [[], ["--consistency", "read-uncommitted"]])
def test_an_exported_history_keeps_its_level(tmp_path, flags):
    options = Options(
        workload="txn-rw-register", nodes=("n0",), consistency_models=("read-committed",)
    )
    stream = io.StringIO()
    workload = GUEST_WORKLOADS[options.workload](options, recorder_for(options, stream, int))
    drive(workload.operate(workload.clients[0]), lambda _: None)
    (tmp_path / "in").write_text(stream.getvalue())
    words = [str(tmp_path / "in"), "--export", "jsonl", str(tmp_path / "out"), *flags]
    CliRunner().invoke(check_command, words)
    header = json.loads((tmp_path / "out").read_text().splitlines()[0])
    assert header["consistency"] == (flags or ["read-committed"])[-1]


@pytest.mark.parametrize(
    ("chosen", "words"),
    [
        ({"kind": "echo", "rate": 0, "step": [{"expect": "no writes"}]}, "at rate 0"),
        ({"rate": 0, "invariants": {"availability_min": 1}}, "at rate 0"),
        ({"kind": "lin-kv", "step": [{"expect": "reads"}]}, "nothing to read"),
        ({"kind": "lin-kv", "step": [{"send": "read to n1", "expect": "writes"}]}, "nothing to"),
        ({"step": [{"expect": "logs n1: 1"}]}, "needs raftdeck's own nodes"),
        ({"step": [{"do": "net loss all --messages Vote"}]}, "type:NAME"),
    ],
)
def test_a_scenario_that_would_pass_without_a_check_is_refused(chosen, words):
    with pytest.raises(CommandError, match=words):
        check(scenario(**chosen))


@pytest.mark.parametrize(
    ("kind", "overloads", "verdict"),
    [
        ("flood", [(1, 9)], "unknown"),
        ("unread", [(1, 9)], "unknown"),
        ("flood", [(1, 5)], "fail"),
        ("flood", [(7, 9)], "fail"),
        ("output", [(1, 9)], "fail"),
    ],
)
def test_only_a_lasting_overload_at_that_time_excuses_a_flood(tmp_path, kind, overloads, verdict):
    report = GuestReport(mistakes=(Mistake(1, 8_000, kind, "n1 did it"),))
    result = result_of(tmp_path, "unique-ids", unique, guests=report, overloads=overloads)
    assert result.verdict == verdict
    assert ("could not keep up" in result.problems[0].reason) == (verdict == "unknown")


@pytest.mark.parametrize(
    ("value", "final_s", "verdict"), [([], 8, "unknown"), ([], 20, "fail"), ([999], 8, "fail")]
)
def test_an_overload_excuses_a_late_element_but_no_invented_one(tmp_path, value, final_s, verdict):
    def answer(body):
        return {"type": "add_ok"} if body["type"] == "add" else {"type": "read_ok", "value": value}

    result = result_of(tmp_path, "g-set", answer, overloads=[(1, 9)], final_s=final_s)
    assert result.verdict == verdict


@pytest.mark.parametrize(
    ("busy", "requests", "links", "times"),
    [(1, 80, 144, [(0, 20)]), (1, 13, 25, []), (1, 60, 25, []), (0.5, 80, 144, [])],
    ids=["slow machine", "flood", "flood that begins slowly", "keeps up"],
)
def test_an_overload_begins_with_ordinary_traffic(busy, requests, links, times):
    overloads = Overloads([])
    for look in range(1, 41):
        overloads.take(look / 2, busy, requests=requests, messages=6_000 * look, links=links)
    assert overloads.times == times


@pytest.mark.parametrize(("unsent", "is_told"), [(1, False), (160, True)])
def test_a_missed_rate_is_told(tmp_path, unsent, is_told):
    result = result_of(tmp_path, "unique-ids", unique, sent=40, unsent=unsent)
    assert ("rate: " in str(result)) == is_told
    assert ("rate: 1.0 of 5 per second; 160 operations were not sent" in str(result)) == is_told


@pytest.mark.parametrize(
    "trouble",
    [{}, {"faults": {1: fault(strikes=1)}}, {"found": [Finding("no crash", Verdict.FAIL, "")]}],
)
def test_more_clients_are_advised_only_if_nothing_else_stopped_them(tmp_path, trouble):
    result = result_of(tmp_path, "unique-ids", unique, sent=40, unsent=160, **trouble)
    assert ("--concurrency" in str(result)) == (not trouble)


@pytest.mark.parametrize("has_restarts", [False, True])
@pytest.mark.parametrize("rolled_back", [(), ("n0",), ("n0", "n1")])
def test_a_register_must_not_roll_back_on_all_nodes_in_a_kill(has_restarts, rolled_back):
    options = Options(
        workload="txn-rw-register", nodes=("n0", "n1"), consistency_models=("read-committed",)
    )
    recorder = recorder_for(options, io.StringIO(), itertools.count().__next__)
    workload, values = GUEST_WORKLOADS[options.workload](options, recorder), {}

    def answer(version, body):
        for step in body["txn"]:
            if step[0] == "w":
                values.setdefault(step[1], []).append(step[2])
            step[2] = values.get(step[1], [None])[version]
        return {"type": "txn_ok", "txn": body["txn"]}

    for client in workload.clients * 30:
        drive(workload.operate(client), partial(answer, -1))
    workload.has_restarts = has_restarts
    for client in workload.clients:
        drive(workload.final(client), partial(answer, 0 if client.node in rolled_back else -1))
    assert bool(workload.unconfirmed()) == (has_restarts and len(rolled_back) == 2)


def test_a_pass_says_what_became_of_the_other_operations(tmp_path):
    first = iter([None, *({"type": "error", "code": 11, "text": text} for text in "ab")])
    result = result_of(tmp_path, "unique-ids", lambda body: next(first, unique(body)))
    assert "2 got error 11 (temporarily-unavailable), 1 timed out; that is allowed" in str(result)


@pytest.mark.parametrize(
    "reply",
    [
        {"type": "error", "code": 11, "text": "\x1b[2J"},
        {"type": "echo_ok", "echo": 1, "\x1b[2J": 1},
    ],
)
def test_the_text_of_a_program_is_escaped(tmp_path, reply):
    result = result_of(tmp_path, "echo", lambda _: reply, found=[Finding("", Verdict.FAIL, "\x1b")])
    assert "\x1b" not in str(result) + result.history.operations[0].error
    assert r"\x1b[2J" in str(result)


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("lin-kv", "with error 20"),
        ("txn-rw-register", "answer null"),
        ("txn-list-append", "as null"),
    ],
)
def test_a_zero_for_a_missing_key_gets_its_remedy(tmp_path, name, advice):
    def answer(body):
        steps = [[f, key, value or 0] for f, key, value in body.get("txn", ())]
        fields = {"txn": {"txn": steps}, "read": {"value": 0}}.get(body["type"], {})
        return {"type": f"{body['type']}_ok", **fields}

    result = result_of(tmp_path, name, answer)
    assert (result.verdict, str(result).count(advice)) == ("fail", 1)


def test_a_key_that_is_missing_after_a_write_gets_its_remedy(tmp_path):
    def answer(body):
        return {"type": "write_ok"} if body["type"] == "write" else {"type": "error", "code": 20}

    result = result_of(tmp_path, "lin-kv", answer)
    assert (result.verdict, str(result).count("error 20 instead of 11")) == ("fail", 1)
