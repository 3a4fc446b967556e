"""The readers, the writes after the last fault and the bounds of the final requests, in virtual time."""

import heapq
import io
import json

import pytest
from msgspec.structs import replace

from cluster.common.exits import UsageError
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.attempts import AttemptRecorder
from cluster.testing.chaos.evidence.coverage import TRIES_MIN
from cluster.testing.chaos.evidence.record import Evidence, Scope
from cluster.testing.chaos.play.every_node import EveryNode
from cluster.testing.chaos.play.last_writes import LastWrites
from cluster.testing.chaos.play.readers import Readers
from cluster.testing.chaos.play.scheduler import Scheduler, recorder_for
from cluster.testing.chaos.scenario.script import (
    Invariants,
    Nemesis,
    Scenario,
    ScenarioCluster,
    Traffic,
)
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads import WORKLOADS
from cluster.testing.chaos.workloads.base import Delivery, Pause
from cluster.testing.chaos.workloads.own import sending
from cluster.testing.chaos.workloads.verdicts import judge_workload
from cluster.testing.check.budget import Budget
from cluster.testing.check.formats.detect import read_history

BUSY = {"type": "error", "code": 11}
REGISTER = """
def requests(client):
    yield {"type": "put", "value": client.unique()}
    yield {"type": "peek"}
"""
MODEL = """
class Model:
    def __init__(self): self.value = None
    def put(self, value): self.value = value
    def peek(self): return self.value
"""
JUDGE = "def judge(operations): return []\n"
DRAIN = """
def final(client):
    while True:
        yield {"type": "peek"}
"""


class World:
    """Two nodes with one client each. A request takes 10 ms, or 5 s if `answer` returns None."""

    def __init__(self, kind, answer, *, nemesis=("partition",), concurrency=2):
        traffic = Traffic(kind, rate=20, concurrency=concurrency, settle_s=0)
        scenario = Scenario(
            "", cluster=ScenarioCluster(2), workload=traffic, nemesis=Nemesis(nemesis)
        )
        self.now, self.answer, self.stream = 0.0, answer, io.StringIO()
        self.evidence = Evidence(scenario, 1, scope=Scope())
        self.options = options_of(scenario, 1)
        recorder = recorder_for(self.options, self.stream, self.now_ns, AttemptRecorder)
        self.workload, self.attempts = WORKLOADS[kind](self.options, recorder), recorder.attempts
        self.scheduler = Scheduler(self.evidence, self.workload, lambda: self.now)
        self.readers = Readers(self.evidence, self.workload, self.scheduler, self.attempts)

    def now_ns(self):
        return round(self.now * 1e9)

    def work(self, seconds):
        routines = [(one, self.scheduler.work(one)) for one in self.scheduler.clients]
        self.drive(routines + [(x, self.readers.work(x)) for x in self.readers.clients], seconds)
        return self

    def play(self, phase):
        self.drive([(one, phase(one)) for one in self.scheduler.clients], 0)

    def drive(self, routines, stop_s):
        due = [(self.now, one.number, one, routine, None) for one, routine in routines]
        while due:
            self.now, number, client, routine, reply = heapq.heappop(due)
            assert self.now < 200, "it does not end"
            if self.now >= stop_s:
                self.scheduler.stop()
            try:
                request = routine.send(reply)
            except StopIteration:
                continue
            reply = None if isinstance(request, Pause) else self.answer(self, client.node, request)
            seconds = request.seconds if isinstance(request, Pause) else 0.01 if reply else 5
            heapq.heappush(due, (self.now + seconds, number, client, routine, reply))

    def write_again(self, faults=((0, 2),)):
        now = lambda: self.now  # noqa: E731
        self.last = last = LastWrites(self.scheduler, self.workload, self.attempts, now, faults)
        self.play(last.work)
        return [(one.judge, one.verdict) for one in last.judge()]

    def judged(self):
        history = read_history(self.stream.getvalue().encode())
        return {x.judge: x for x in judge_workload(history, self.options, Budget()).findings}

    def of_readers(self):
        lines = map(json.loads, self.stream.getvalue().splitlines()[1:])
        return [x for x in lines if x["type"] == "invoke" and x["process"].startswith("c100")]


def store(refuses=lambda world, request: False, is_cut=lambda world: False):
    """Registers. While n1 is cut off, its writes hang, and its reads return old values."""
    values, copy = {}, {}

    def answer(world, node, request):
        kind, key = request["type"], request.get("key")
        if refuses(world, request):
            return BUSY
        if not is_cut(world):
            copy.update(values)
        elif node == "n1":
            return (
                {"type": f"{kind}_ok", "value": copy.get(key)} if kind in ("read", "peek") else None
            )
        if kind in ("read", "peek"):
            return {"type": f"{kind}_ok", "value": values.get(key)}
        if kind == "cas" and values.get(key) != request["from"]:
            return {"type": "error", "code": 22}
        values[key] = request.get("to", request.get("value"))
        return {"type": f"{kind}_ok"}

    return answer


def file(directory, *parts):
    (path := directory / "own.py").write_text("".join(parts))
    return str(path)


@pytest.mark.parametrize("is_own", [False, True])
def test_a_reader_finds_the_stale_node_whose_clients_wait_for_a_write(is_own, tmp_path):
    kind = file(tmp_path, REGISTER, MODEL) if is_own else "lin-kv"
    world = World(kind, store(is_cut=lambda world: 1 < world.now < 4)).work(4)
    assert world.judged()["linearizable"].verdict == "fail"
    late = [one for one in world.attempts if one.node == "n1" and 2 < one.began_s < 4]
    assert len(late) > 15
    assert {one["f"] for one in world.of_readers()} == {"peek" if is_own else "read"}


OWN_KEYS = """
def requests(client):
    key = {}
    yield {{"type": "put", "key": key, "value": client.unique()}}
    yield {{"type": "peek", "key": key}}
independent = "key"
class Model:
    def __init__(self): self.value = None
    def put(self, key, value): self.value = value
    def peek(self, key): return self.value
"""


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("key", ["client.number", '["a", "b"][client.number]'])
def test_a_reader_asks_for_the_keys_of_the_ordinary_clients(key, tmp_path):
    answer = store(is_cut=lambda world: 1 < world.now < 4)
    world = World(file(tmp_path, OWN_KEYS.format(key)), answer).work(4)
    assert world.judged()["linearizable"].verdict == "fail"


def test_a_reader_repeats_only_what_the_file_repeats(tmp_path):
    numbered = REGISTER.replace('"peek"', '"peek", "id": client.unique()')
    kind = file(tmp_path, numbered, JUDGE, 'read_only_types = ["peek"]')
    assert not World(kind, store()).work(2).of_readers()


@pytest.mark.parametrize("declared", ["", 'read_only_types = ["read"]'])
def test_a_judge_meets_readers_only_if_its_file_asks_for_them(declared, tmp_path):
    world = World(file(tmp_path, REGISTER.replace("peek", "read"), JUDGE, declared), store())
    assert bool(world.work(2).of_readers()) == bool(declared)
    assert ("read_only_types" in world.workload.why_no_readers) != bool(declared)


def test_a_reader_does_not_send_the_topology_again():
    told = []

    def answer(_world, node, request):
        told.extend([node] * (request["type"] == "topology"))
        fields = {"messages": []} if request["type"] == "read" else {}
        return {"type": f"{request['type']}_ok", **fields}

    world = World("broadcast", answer, concurrency=1)
    world.evidence.faults[1] = FaultTruth(1, "net-isolate", (1,), "", -1, None, None, 1, "")
    assert world.work(2).of_readers()
    assert told == ["n0", "n1"]


def test_readers_send_nothing_without_faults_and_never_count_for_availability():
    calm, tested = (World("lin-kv", store(), nemesis=x).work(2) for x in ((), ("kill",)))
    assert not calm.of_readers()
    assert len(tested.of_readers()) > 30
    requests = [world.judged()["availability"].facts["requests"] for world in (calm, tested)]
    assert requests[0] == requests[1]


def test_where_reads_may_be_stale_a_fault_gets_one_read_at_a_node_without_clients():
    def answer(_world, _node, request):
        return {"type": "read_ok", "value": []} if request["type"] == "read" else {"type": "add_ok"}

    world = World("g-set", answer, concurrency=1)
    world.evidence.faults[1] = FaultTruth(1, "net-isolate", (1,), "", -1, None, None, 1, "")
    assert [one["process"] for one in world.work(2).of_readers()].count("c1002@n1") == 1


@pytest.mark.parametrize(
    ("parts", "reads"),
    [
        ((MODEL,), {"peek"}),
        ((JUDGE, 'read_only_types = ["peek"]'), {"peek"}),
        ((JUDGE,), {"read", "poll", "get", "list_committed_offsets"}),
    ],
)
def test_the_reads_of_a_file_are_declared_or_shown_by_its_model_or_named(parts, reads, tmp_path):
    assert WORKLOADS[file(tmp_path, REGISTER, *parts)].read_types == reads


@pytest.mark.parametrize("value", ['"peek"', "(int, str)", '{"peek": 1}', "lambda: 1", "None"])
def test_read_only_types_that_are_no_list_of_types_are_refused(value, tmp_path):
    with pytest.raises(UsageError, match=r"own\.py: read_only_types must be a list of types"):
        World(file(tmp_path, REGISTER, JUDGE, f"read_only_types = {value}"), store())


def test_each_client_has_its_own_limit_of_final_requests(tmp_path, monkeypatch):
    monkeypatch.setattr(sending, "FINAL_REQUESTS_MAX", 10)
    final = 'def final(client):\n for _ in range(9): yield {"type": "peek"}'
    world = World(file(tmp_path, REGISTER, JUDGE, final), store()).work(1)
    for phase in world.scheduler.ending(lambda _: None):
        world.play(phase)
    assert {one.verdict for one in world.evidence.found} == {"pass"}


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("is_own", [False, True])
@pytest.mark.parametrize(("until_s", "found"), [(27, []), (99, [("writes resume", "fail")])])
def test_a_store_must_accept_a_write_again_but_may_take_its_time(until_s, found, is_own, tmp_path):
    def refuses(world, request):
        return 2 < world.now < until_s and request["type"] not in ("read", "peek")

    world = World(file(tmp_path, REGISTER, MODEL) if is_own else "lin-kv", store(refuses)).work(2)
    assert world.write_again() == found
    assert all("--settle" in x.advice and "connect again" in x.advice for x in world.last.judge())
    assert min(until_s, 32) < world.now < 34
    assert all("times with: error 11" in x.lines[0] for x in world.last.judge())


def test_a_rare_write_is_awaited_although_a_read_of_unknown_name_succeeds(tmp_path):
    rare = REGISTER.replace('yield {"type": "peek"}', 'for _ in range(30): yield {"type": "peek"}')
    answer = store(lambda world, request: world.now > 4 and request["type"] == "put")
    world = World(file(tmp_path, rare, JUDGE), answer).work(4)
    world.write_again()
    assert sum(one.kind == "put" and one.began_s > 4 for one in world.attempts) >= TRIES_MIN


def test_a_file_that_has_sent_all_its_writes_owes_no_further_one(tmp_path):
    once = REGISTER.replace('yield {"type": "peek"}', 'while True: yield {"type": "peek"}')
    world = World(file(tmp_path, once, MODEL), store()).work(2)
    assert world.write_again() == []
    assert "sent no further write" in world.last.excuse
    assert world.now < 13


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("is_own", "fault_s", "reply", "is_excused"),
    [(True, 3, BUSY, True), (True, 0.9, BUSY, False), (True, 3, BUSY | {"text": "another"}, False),
     (False, 3, BUSY, False), (True, 3, {"type": "error", "code": 13}, False)],
)  # fmt: skip
def test_a_store_that_was_full_before_a_fault_owes_no_write(
    is_own, fault_s, reply, is_excused, tmp_path
):
    def answer(world, node, request, working=store()):  # noqa: B008
        is_full = world.now > 1 and request["type"] not in ("read", "peek")
        return (reply if world.now < 3 else BUSY) if is_full else working(world, node, request)

    world = World(file(tmp_path, REGISTER, MODEL) if is_own else "lin-kv", answer).work(4)
    assert (world.write_again([(fault_s, 3.5)]) == []) == is_excused
    assert bool(world.last.excuse) == is_excused


def test_a_node_that_no_client_may_ask_could_be_the_leader(tmp_path):
    answer = store(lambda world, _: world.now > 2)
    assert World(file(tmp_path, REGISTER, MODEL), answer, concurrency=1).work(2).write_again() == []


def test_the_last_writes_spare_the_keys_that_may_have_been_lost():
    world = World("lin-kv", store()).work(2)
    before = world.stream.getvalue()
    world.write_again()

    def written(text):
        return {x["key"] for x in map(json.loads, text.splitlines()[1:]) if x["f"] == "write"}

    last = written(world.stream.getvalue().removeprefix(before))
    assert last
    assert last.isdisjoint(written(before))


@pytest.mark.parametrize("until_s", [8, 99])
def test_a_run_goes_on_for_a_kind_of_operation_that_has_not_succeeded(until_s):
    answer = store(lambda world, request: request["type"] == "cas" and world.now < until_s)
    world = World("lin-kv", answer).work(2)
    assert world.write_again() == []
    assert any(one.is_ok for one in world.attempts if one.kind == "cas") == (until_s == 8)
    assert world.now < 14


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("limit_s", "bound", "is_read_in_part"),
    [(0.1, "0 s", True), (2, "2 s", False), (100, "1,000 requests", False)],
)
def test_endless_final_requests_are_cut_off(limit_s, bound, is_read_in_part, tmp_path, monkeypatch):
    monkeypatch.setattr(sending, "FINAL_REQUESTS_MAX", 1_000)
    world = World(file(tmp_path, REGISTER, JUDGE, DRAIN), store()).work(2)
    for phase in world.scheduler.ending(lambda _: None, limit_s):
        world.play(phase)
    assert [(one.verdict, one.reason) for one in world.evidence.found] == [
        ("unknown", f"the final requests had not ended after {bound}")
    ]
    assert world.evidence.scope.is_read_in_part == is_read_in_part
    assert world.judged()["judge"].verdict == "pass"


def test_a_run_that_ends_before_its_final_requests_has_read_only_a_part(tmp_path):
    final = 'def final(client): yield {"type": "peek"}'
    world = World(file(tmp_path, REGISTER, JUDGE, final), store()).work(1)
    assert world.evidence.scope.is_read_in_part
    for phase in world.scheduler.ending(lambda _: None):
        assert world.evidence.scope.is_read_in_part
        world.play(phase)
    assert not world.evidence.scope.is_read_in_part


def promise_every_node(world, value):
    invariants = Invariants(every_node_serves=value)
    world.evidence.scenario = replace(world.evidence.scenario, invariants=invariants)


def is_read(request):
    return request["type"] == "read"


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("serves", "reason"),
    [
        (lambda s, node, _: s < 4 or node == "n0", "n1 served no request"),
        (lambda s, node, x: s < 4 or node == "n0" or is_read(x), "n1 served no write"),
        (lambda s, node, _: not 4 < s < 25 or node == "n0", ""),
        (lambda s, node, _: (s < 4) == (node == "n0"), ""),
        (lambda s, node, _: (s < 3.9) == (node == "n0"), ""),
        (lambda s, node, x: (s < 4) == (node == "n0") or is_read(x), ""),
    ],
    ids=["silent", "read-only", "slow", "failover", "calm failover", "followers only read"],
)
@pytest.mark.parametrize("is_promised", [True, None])
def test_fewer_serving_nodes_fail_if_all_were_promised_and_else_give_a_warning(
    serves, reason, is_promised
):
    def answer(world, node, request, working=store()):  # noqa: B008
        return working(world, node, request) if serves(world.now, node, request) else BUSY

    world = World("lin-kv", answer).work(5)
    promise_every_node(world, is_promised)
    world.evidence.faults[1] = FaultTruth(1, "net-isolate", (1,), "", 4_000, 5_000, None, 1, "")
    world.evidence.scope.healed_s = world.now
    every = EveryNode(world.evidence, world.scheduler, world.workload, world.attempts)
    world.play(every.work)
    found = [(one.verdict, reason in one.reason) for one in every.judge()]
    assert found == ([("fail", True)] if reason and is_promised else [])
    warned = [note.startswith("warning:") and reason in note for note in every.notes()]
    assert warned == ([True] if reason and not is_promised else [])
    assert (world.now > 30) == bool(reason)


@pytest.mark.long(1)
@pytest.mark.parametrize("verb", ["disk-fail", "disk-full", "file-wipe"])
def test_a_node_may_stay_read_only_after_a_fault_of_its_storage(verb):
    def answer(world, node, request, working=store()):  # noqa: B008
        serves = world.now < 4 or node == "n0" or is_read(request)
        return working(world, node, request) if serves else BUSY

    world = World("lin-kv", answer).work(5)
    promise_every_node(world, True)
    world.evidence.faults[1] = FaultTruth(1, verb, (1,), "", 4_000, 5_000, None, 1, "")
    world.evidence.scope.healed_s = world.now
    every = EveryNode(world.evidence, world.scheduler, world.workload, world.attempts)
    world.play(every.work)
    assert list(every.judge()) == []
    assert every.notes() == ["not checked: whether n1 can serve again after the faults"]


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("serves", "verdicts"),
    [
        (lambda s, node: s < 4 or node == "n0", ["unknown"]),
        (lambda s, node: not 4 < s < 36 or node == "n0", []),
        (lambda s, node: (s < 4) == (node == "n0"), []),
        (lambda _, node: node == "n0", []),
    ],
    ids=["silent", "slow", "failover", "standby"],
)
def test_a_set_needs_the_final_reads_of_as_many_nodes_as_had_served(serves, verdicts):
    def answer(world, node, request):
        if not serves(world.now, node):
            return BUSY
        if is_read(request):
            return {"type": "read_ok", "value": [*elements]}
        elements.append(request["element"])
        return {"type": "add_ok"}

    elements = []
    world = World("g-set", answer).work(5)
    world.workload.delivery = Delivery(may_lag=True)
    world.evidence.faults[1] = FaultTruth(1, "net-isolate", (1,), "", 4_000, 5_000, None, 1, "")
    world.evidence.scope.healed_s = world.now
    every = EveryNode(world.evidence, world.scheduler, world.workload, world.attempts)
    world.play(every.work)
    for phase in world.scheduler.ending(lambda _: None):
        world.play(phase)
    assert [one.verdict for one in every.judge_final_reads()] == verdicts


@pytest.mark.parametrize(("last_node", "verdicts"), [("n1", []), ("n0", ["unknown"])])
def test_the_end_of_the_writes_does_not_waive_the_promise_of_every_node(last_node, verdicts):
    def answer(world, node, request, working=store()):  # noqa: B008
        return working(world, node, request) if world.now < 4 or node <= last_node else BUSY

    world = World("lin-kv", answer).work(8)
    promise_every_node(world, True)
    world.evidence.faults[1] = FaultTruth(1, "net-isolate", (1,), "", 4_000, 5_000, None, 1, "")
    world.evidence.scope.healed_s, world.evidence.scope.are_writes_over = 5, True
    every = EveryNode(world.evidence, world.scheduler, world.workload, world.attempts)
    assert [one.verdict for one in every.judge()] == verdicts


@pytest.mark.parametrize(
    ("stores", "is_shared", "is_confirmed"),
    [
        pytest.param(lambda old, new: new if old is None else old, True, False, id="only the first"),
        pytest.param(lambda old, new: max(old or 0, new), True, True, id="the highest"),
        pytest.param(lambda old, new: new, True, True, id="the last"),
        pytest.param(lambda old, new: new, False, True, id="the last at each node"),
    ],
)  # fmt: skip
def test_some_kafka_node_must_list_the_last_commits(stores, is_shared, is_confirmed):
    def answer(world, node, request):
        kind, reply = request["type"], {}
        own = commits.setdefault(is_shared or node, {})
        if kind == "send":
            log = logs.setdefault(request["key"], [])
            log.append([len(log), request["msg"]])
            reply = {"offset": len(log) - 1}
        elif kind == "poll":
            reply = {"msgs": {x: logs.get(x, [])[at:] for x, at in request["offsets"].items()}}
        elif kind == "commit_offsets":
            own.update({x: stores(own.get(x), at) for x, at in request["offsets"].items()})
        else:
            reply = {"offsets": {x: own[x] for x in request["keys"] if x in own}}
        return {"type": f"{kind}_ok", **reply}

    logs, commits = {}, {}
    world = World("kafka", answer, concurrency=4).work(15)
    world.play(world.workload.final)
    assert world.workload.unconfirmed()[:14] == ("" if is_confirmed else "no node listed")
