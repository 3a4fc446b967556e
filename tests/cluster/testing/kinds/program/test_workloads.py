"""The workloads and their verdicts, with the small nodes on a network in memory."""

import io
import itertools
import json
import random
import runpy

import pytest
from click.testing import CliRunner

from cluster.external.maelstrom.services import SERVICES, Services
from cluster.testing.chaos.play.scheduler import recorder_for
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.chaos.workloads.base import SetUpError, drive
from cluster.testing.chaos.workloads.options import TOPOLOGIES, Options, neighbours
from cluster.testing.chaos.workloads.verdicts import judge_workload
from cluster.testing.check.budget import Budget
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.judge import JUDGES
from dashboard.cli.testing.check import check
from tests.cluster.testing.kinds.program.in_memory import NAMES, answered_by, judged
from tests.support.paths import GUEST_NODES

NODES = runpy.run_path(str(GUEST_NODES / "small.py"))["NODES"]


class World:
    """Delivers messages in random order. A client gives up now and then, while its request lives on."""

    def __init__(self, options, *, is_wrong=False):
        self.rng, self.services = random.Random(options.seed), Services(options.seed)
        self.stream, self.ids = io.StringIO(), itertools.count(1)
        clock = itertools.count(0, 1_000_000).__next__
        self.workload = GUEST_WORKLOADS[options.workload](
            options, recorder_for(options, self.stream, clock)
        )
        self.flying, self.open = [], {}
        self.nodes = {name: NODES[options.workload](self.post, is_wrong) for name in options.nodes}
        for name, node in self.nodes.items():
            node.on_init({"node_id": name, "node_ids": options.nodes})

    def post(self, message):
        self.flying.append(json.loads(json.dumps(message)))

    def resume(self, client, exchange, reply):
        body = next(exchange, None) if reply == "begin" else self._send(exchange, reply)
        if body is not None:
            number = next(self.ids)
            self.open[number] = (client, exchange)
            self.post({"src": client.name, "dest": client.node, "body": body | {"msg_id": number}})

    @staticmethod
    def _send(exchange, reply):
        try:
            return exchange.send(reply)
        except StopIteration:
            return None

    def deliver(self):
        message = self.flying.pop(self.rng.randrange(len(self.flying)))
        src, dest, body = message["src"], message["dest"], message["body"]
        if dest in SERVICES:
            self.post({"src": dest, "dest": src, "body": self.services.answer(dest, src, body)})
        elif dest in self.nodes:
            self.nodes[dest].receive(message)
        elif body["in_reply_to"] in self.open:
            self.resume(*self.open.pop(body["in_reply_to"]), body)

    def everybody(self, phase):
        for client in self.workload.clients:
            self.resume(client, phase(client), "begin")
        self.drain()

    def drain(self):
        while self.flying:
            self.deliver()

    def forget(self):
        """Replace all nodes and services by empty ones."""
        self.services = Services(0)
        for name, node in self.nodes.items():
            self.nodes[name] = type(node)(self.post, node.is_wrong)
            self.nodes[name].on_init({"node_id": name, "node_ids": list(self.nodes)})

    def run(self, operations, last_fault=lambda: None):
        self.everybody(self.workload.set_up)
        for _ in range(operations):
            while len(self.open) == len(self.workload.clients):
                self.deliver()
            busy = [client for client, _ in self.open.values()]
            client = self.rng.choice([c for c in self.workload.clients if c not in busy])
            self.resume(client, self.workload.operate(client), "begin")
            if self.rng.random() < 0.04:
                self.resume(*self.open.pop(self.rng.choice(list(self.open))), None)
            if self.rng.random() < 0.1:
                self.rng.choice(list(self.nodes.values())).tick()
        for _ in range(len(self.nodes) + 1):
            self.drain()
            for node in self.nodes.values():
                node.tick()
        self.drain()
        last_fault()
        self.everybody(self.workload.final)
        return self.stream.getvalue()


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("name", GUEST_WORKLOADS)
@pytest.mark.parametrize("seed", [0, 1, 2])
def test_a_correct_node_passes_although_requests_time_out(name, seed):
    options = Options(workload=name, nodes=NAMES, concurrency=6, seed=seed)
    world = World(options)
    verdict, findings = judged(world.run(200), options)
    assert (verdict, world.workload.unconfirmed()) == ("pass", ""), (seed, findings)
    assert findings["availability"].facts["availability"] < 1


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("name", GUEST_WORKLOADS)
def test_a_wrong_node_fails_and_the_stored_history_fails_again(name, tmp_path):
    options = Options(workload=name, nodes=NAMES, concurrency=6)
    text = World(options, is_wrong=True).run(200)
    verdict, findings = judged(text, options)
    first = next(iter(findings.values()))
    assert verdict == first.verdict == "fail", findings
    assert first.facts["at_s"] > 0
    for culprit in first.facts["culprits"]:
        invoked = json.loads(text.splitlines()[culprit["line"] - 1])
        assert (invoked["process"], invoked["time"]) == (culprit["process"], culprit["call_ns"])
    json.dumps([finding.document() for finding in findings.values()])
    (tmp_path / "history.jsonl").write_text(text)
    result = CliRunner().invoke(check, [str(tmp_path / "history.jsonl"), "--json"])
    assert json.loads(result.stdout)["checks"][0]["reason"] == first.reason


def error(code):
    return lambda _: {"type": "error", "code": code, "text": "no", "more": 1}


@pytest.mark.parametrize("name", GUEST_WORKLOADS)
def test_a_node_that_serves_nothing_never_passes(name):
    assert judged(*answered_by(lambda _: None, name))[0] == "unknown"
    assert judged(*answered_by(error(11), name))[0] == "unknown"
    assert judged(*answered_by(error(10), name))[0] == "fail"
    assert judged(*answered_by(lambda _: {"type": "yes"}, name))[1]["replies"].verdict == "fail"


@pytest.mark.parametrize(
    ("code", "status"), [(0, "info"), (13, "info"), (1000, "info"), (1, "fail"), (30, "fail")]
)
def test_only_a_definite_error_makes_a_change_fail(code, status):
    by_f = judged(*answered_by(error(code), "g-set"))[1]["availability"].facts["by_f"]
    assert (list(by_f["add"]), list(by_f["read"])) == ([status], ["fail"])


@pytest.mark.parametrize(
    ("name", "fields", "told"),
    [
        ("echo", {}, "needs the field `echo`"),
        ("unique-ids", {"id": 1, "node": "n0"}, "has no field `node`"),
        ("unique-ids", {"id": json.loads("[" * 300 + "]" * 300)}, "levels"),
        ("echo", {"type": "error", "code": "11"}, "integer `code`"),
        ("g-set", {"value": {}}, "is not an array"),
        ("g-counter", {"value": True}, "true is not an integer"),
        ("kafka", {"msgs": {"0": [1]}}, "1 is not an array"),
        ("kafka", {"msgs": {"0": [[1]]}}, "[offset, message]"),
        ("txn-rw-register", {"txn": []}, "steps, not 0"),
        ("txn-list-append", {"txn": [["r", 99, None]]}, "does not answer"),
    ],
)
def test_a_malformed_reply_fails_with_its_reason(name, fields, told):
    text, options = answered_by(lambda body: {"type": f"{body['type']}_ok", **fields}, name)
    assert judged(text, options)[1]["replies"].verdict == "fail"
    assert told in text


def test_a_register_that_forgets_its_keys_fails():
    def answer(body):
        return {"type": "write_ok"} if body["type"] == "write" else error(20)(body)

    assert judged(*answered_by(answer, "lin-kv"))[1]["linearizable"].verdict == "fail"


@pytest.mark.parametrize(
    ("code", "verdict"), [(20, "fail"), (22, "fail"), (11, "pass"), (30, "pass")]
)
def test_a_node_may_refuse_a_valid_cas_but_not_as_a_mismatch(code, verdict):
    values, valid = {}, itertools.count()

    def answer(body):
        kind, key = body["type"], body["key"]
        if kind == "read":
            return {"type": "read_ok", "value": values[key]} if key in values else error(20)(body)
        if kind == "cas" and values.get(key) != body["from"]:
            return error(22)(body)
        if kind == "cas" and next(valid) % 2:
            return error(code)(body)
        values[key] = body.get("to", body.get("value"))
        return {"type": f"{kind}_ok"}

    found, findings = judged(*answered_by(answer, "lin-kv", 100))
    assert found == verdict
    assert ("wrong refusal" in findings["linearizable"].reason) == (verdict == "fail")


@pytest.mark.parametrize(("demanded", "verdict"), [(None, "pass"), (0.75, "pass"), (1.0, "fail")])
def test_availability_is_the_share_of_served_requests(demanded, verdict):
    ids = itertools.count()

    def answer(_):
        number = next(ids)
        return {"type": "generate_ok", "id": number} if number % 4 else None

    text, options = answered_by(answer, "unique-ids", availability=demanded)
    final_s = 79.5e-9  # after 40 operations of two ticks each; the first final request times out
    judgement = judge_workload(read_history(text.encode()), options, Budget(), final_s=final_s)
    assert judgement.verdict == verdict
    assert judgement.findings[-1].facts["availability"] == 0.75


def test_a_stored_history_names_its_level(tmp_path):
    def alone(body):  # every transaction gets an empty database
        own = {}
        for step in body["txn"]:
            step[2] = own[step[1]] = own.get(step[1]) if step[0] == "r" else step[2]
        return {"type": "txn_ok", "txn": body["txn"]}

    models = ("read-committed", "read-uncommitted")
    text, options = answered_by(alone, "txn-rw-register", consistency_models=models)
    assert judged(text, options)[1]["rw-register"].verdict == "pass"
    (tmp_path / "h").write_text(text)
    told = CliRunner().invoke(check, [str(tmp_path / "h")]).stdout
    assert told.startswith("pass")
    assert "(read-committed)" in told
    stricter = [str(tmp_path / "h"), "--consistency", "strict-serializable"]
    assert CliRunner().invoke(check, stricter).stdout.startswith("fail")


def test_a_judge_without_budget_says_unknown(monkeypatch):
    monkeypatch.setattr("cluster.testing.check.data_types.serial_order._ASK_EVERY", 0)
    options = Options(workload="txn-rw-register", nodes=NAMES)
    assert judged(World(options).run(20), options, Budget(seconds=-1))[0] == "unknown"


@pytest.mark.parametrize(
    ("chosen", "told"),
    [
        ({"workload": "queue"}, "--workload 'queue'"),
        ({"topology": "ring"}, "--topology 'ring'"),
        ({"key_count": 0}, "--key-count 0"),
        ({"availability": 2}, "--availability 2"),
        ({"consistency_models": ("serializable", "causal")}, "cannot check 'causal'"),
        ({"consistency_models": ("snapshot-isolation",)}, "cannot check 'snapshot-isolation'"),
        ({"workload": "lin-kv", "consistency_models": ("serializable",)}, "applies to txn-"),
    ],
)
def test_a_wrong_option_is_refused_by_name(chosen, told):
    with pytest.raises(ValueError, match=told):
        Options(**{"workload": "txn-rw-register", "nodes": NAMES, **chosen})


def test_every_workload_has_a_model_and_a_small_node():
    assert set(GUEST_WORKLOADS) == set(NODES)
    assert {workload.model for workload in GUEST_WORKLOADS.values()} <= set(JUDGES)


def test_topologies():
    links = {name: neighbours(name, "abcdefg") for name in TOPOLOGIES}
    shown = {name: " ".join(map("".join, found.values())) for name, found in links.items()}
    assert shown["grid"] == "bd ace bf aeg bdf ce d"
    assert shown["line"] == "b ac bd ce df eg f"
    assert shown["tree"] == shown["tree2"] == "bc ade afg b b c c"
    assert shown["tree4"] == "bcde afg a a a b b"
    assert shown["total"].startswith("bcdefg acdefg")


def test_a_node_that_ignores_its_topology_is_reported():
    workload = World(Options(workload="broadcast", nodes=NAMES)).workload
    with pytest.raises(SetUpError, match="n0 must answer `topology`"):
        drive(workload.set_up(workload.clients[0]), lambda _: None)


@pytest.mark.parametrize("name", sorted(GUEST_WORKLOADS.keys() - {"echo", "kafka"}))
def test_a_node_that_forgets_everything_in_the_last_fault_fails(name):
    options = Options(workload=name, nodes=NAMES[:1])
    world = World(options, is_wrong=name == "unique-ids")  # then it counts in memory
    assert judged(world.run(60, world.forget), options)[0] == "fail"


@pytest.mark.parametrize(
    ("name", "level"),
    [
        ("kafka", "strict-serializable"),
        ("txn-rw-register", "read-uncommitted"),
        ("txn-list-append", "serializable"),
    ],
)
def test_a_model_that_allows_stale_reads_needs_its_writes_shown_at_the_end(name, level):
    options = Options(workload=name, nodes=NAMES[:2], consistency_models=(level,))
    kept, lost = World(options), World(options)
    kept.run(60)
    lost.run(60, lost.forget)
    assert kept.workload.unconfirmed() == ""
    assert "may be lost" in lost.workload.unconfirmed()


@pytest.mark.parametrize("name", ["echo", "unique-ids", "lin-kv", "kafka", "txn-list-append"])
def test_final_requests_without_an_answer_stay_due(name):
    world = World(Options(workload=name, nodes=NAMES[:2]))
    deaf = [vars(node) for node in world.nodes.values()]
    world.run(60, lambda: [node.update(receive=lambda _: None) for node in deaf])
    assert world.workload.unconfirmed()
    for node in deaf:
        del node["receive"]
    world.everybody(world.workload.final)
    assert not world.workload.unconfirmed()
