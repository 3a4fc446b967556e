"""A workload in a user's file, with services in memory: right and wrong ones, and mistakes in the file."""

import io
import itertools
import re
from collections import OrderedDict, defaultdict
from functools import partial
from random import Random

import pytest

from cluster.common.exits import UsageError
from cluster.testing.chaos.play.scheduler import recorder_for
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.chaos.workloads.base import drive
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.finding import worst
from dashboard.cli.main import main
from tests.cluster.testing.chaos.workloads.manual_workloads import MANUAL
from tests.cluster.testing.kinds.program.in_memory import judged

SEND = 'def requests(client):\n    yield {"type": "get"}\n'
JUDGE = "def judge(operations):\n    return []\n"
MODEL = "class Model:\n    def get(self):\n        return 1\n"


def recorded(path, serve, *, turns=60, seed=1):
    """`serve` gets the type and the fields, and returns the fields of the reply, or raises TimeoutError."""

    def call(body):
        kind = body.pop("type")
        try:
            fields = serve(kind, **body)
        except TimeoutError:
            return None
        return {"type": f"{kind}_ok", "in_reply_to": 1, **fields}

    options, stream = Options(workload=str(path), nodes=("n0", "n1"), seed=seed), io.StringIO()
    recorder = recorder_for(options, stream, itertools.count().__next__)
    workload = GUEST_WORKLOADS[str(path)](options, recorder)
    order = Random(seed)
    for _ in range(turns):
        drive(workload.operate(order.choice(workload.clients)), call)
    for client in workload.clients:
        drive(workload.final(client), call)
    return stream.getvalue(), options, list(workload.judge_final())


def run(tmp_path, source, serve=lambda *_, **__: {"value": 1}):
    path = tmp_path / "mine.py"
    path.write_bytes(source if isinstance(source, bytes) else source.encode())
    text, options, last = recorded(path, serve)
    findings = [*judged(text, options)[1].values(), *last]
    return worst(findings), "\n".join(x.reason for x in findings if x.verdict != "pass")


def queue(*, end=0, loses=0, silent=0):
    items, calls = [], itertools.count(1)

    def serve(kind, item=None):
        call = next(calls)
        if kind == "enqueue" and item != loses:
            items.append(item)
        reply = {"value": items.pop(end)} if kind == "dequeue" and items else {}
        if silent and call % silent == 0:
            raise TimeoutError
        return reply

    return serve


LEASES = """
def requests(client):
    got = yield {"type": "try-lock", "name": (name := client.random.choice("ab"))}
    if got.ok and got.value["won"]:
        yield {"type": "unlock", "name": name, "token": got.value["token"]}

independent = "name"

class Model:
    __slots__ = ("held", "token")
    def __init__(self): self.held, self.token = False, 0
    def try_lock(self, name):
        won, self.held = not self.held, True
        self.token += won
        return {"won": won, "token": self.token}
    def unlock(self, name, token): self.held &= token != self.token
"""


def leases(*, yes=True, is_exclusive=True):
    held, tokens = set(), defaultdict(int)

    def serve(kind, name, token=None):
        if kind == "unlock":
            held.discard(name)
            return {}
        won = name not in held or not is_exclusive
        held.add(name)
        tokens[name] += won
        return {"won": won and yes, "token": tokens[name]}

    return serve


CACHE = """
from __future__ import annotations
import collections, dataclasses

def requests(client):
    yield {"type": "txn", "key": client.random.randrange(4), "txn": 5}

@dataclasses.dataclass
class Model:
    recent: dict = dataclasses.field(default_factory=lambda: collections.defaultdict(lambda: 0))
    def txn(self, key, txn):
        hit = self.recent.pop(key, None) is not None
        self.recent[key] = txn
        if len(self.recent) > 2:
            del self.recent[next(iter(self.recent))]
        return hit, {key: txn}
"""


def cache(*, refreshes=True):
    recent = OrderedDict()

    def serve(_, key, txn):
        hit, recent[key] = key in recent, txn
        if refreshes:
            recent.move_to_end(key)
        if len(recent) > 2:
            recent.popitem(last=False)
        return {"value": [hit, {str(key): txn}]}

    return serve


CLOCK = """
def requests(client):
    yield {"type": "now"}

def judge(operations):
    done = [op for op in operations if op.ok]
    return [("backwards: the time fell", b, a) for a in done for b in done if a.ended_s < b.began_s and a.value >= b.value]
"""


def clock(*, wraps=1_000):
    ticks = itertools.count()
    return lambda _: {"value": next(ticks) % wraps}


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("source", "service", "verdict", "reason"),
    [
        (MANUAL["fifo.py"], queue, "pass", ""),
        (MANUAL["fifo.py"], partial(queue, silent=13), "pass", ""),
        (MANUAL["fifo.py"], partial(queue, end=-1), "fail", "but Model answers"),
        (MANUAL["fifo.py"], partial(queue, loses=2), "fail", "Model answers 2 with items=[2"),
        (MANUAL["fifo.py"], partial(queue, silent=1), "unknown", "no node answered the last requests"),
        (MANUAL["bag.py"], partial(queue, end=-1), "pass", ""),
        (MANUAL["bag.py"], partial(queue, silent=13), "pass", ""),
        (MANUAL["bag.py"], partial(queue, loses=9), "fail", "lost: 9 never came out"),
        (LEASES, leases, "pass", ""),
        (LEASES, partial(leases, is_exclusive=False), "fail", "key '"),
        (LEASES, partial(leases, yes=1), "fail", "Model answers {'won': true"),
        (CACHE, cache, "pass", ""),
        (CACHE, partial(cache, refreshes=False), "fail", "no order explains"),
        (CLOCK, clock, "pass", ""),
        (CLOCK, partial(clock, wraps=70), "fail", "backwards: the time fell"),
        (SEND + JUDGE, lambda: lambda _: {}, "unknown", "no answer had a value"),
    ],
    ids=lambda value: "" if "\n" in str(value) else None,
)  # fmt: skip
def test_a_right_service_passes_and_a_wrong_one_fails(tmp_path, source, service, verdict, reason):
    found, reasons = run(tmp_path, source, service())
    assert found == verdict, reasons
    assert reason in reasons


def sending(request):
    return f"def requests(client):\n    yield {request}\n{JUDGE}"


def judging(line):
    return f"{SEND}def judge(operations):\n    {line}\n"


def modelling(line, head="pass"):
    return f"{SEND}class Model:\n    {head}\n    def get(self):\n        {line}\n"


MISTAKES = [
    (SEND + "def judge(:\n", ":3: SyntaxError"),
    (b"\xff\xfe\x00", ": it is not text in UTF-8 or UTF-16"),
    ("x = " + "-" * 9_000 + "1", ": an expression is nested too deeply"),
    ("", ": there is no function requests(client)"),
    (SEND.replace("requests", "request") + JUDGE, ": there is no function requests(client) (rename request?)"),
    (SEND, ": there is no class Model and no function judge"),
    (SEND + "import nothing_like_it\n", ":3: the file raised ModuleNotFoundError"),
    (SEND + "raise SystemExit(0)\n", ":3: the file raised SystemExit: 0"),
    (SEND.replace("yield", "return") + JUDGE, ":1: requests must yield"),
    (SEND.replace("client", "") + JUDGE, ":1: requests must be a function with one parameter"),
    ("async " + SEND + JUDGE, ":1: requests must not be async"),
    (SEND + JUDGE + "final = [1]\n", ": final must be a function"),
    (SEND + "Model = 1\n", ": Model must be a class"),
    (SEND + MODEL + "independent = True\n", ": independent must be the name of a field"),
    (SEND + MODEL + "independent = 'key'\n", ":2: independent = 'key', but this get has no such field"),
    (sending('"get"'), ":2: a request is a dict with a type"),
    (sending('{"type": "init"}'), ":2: 'init' cannot be the type"),
    (sending('{"type": "a", "msg_id": 1}'), ":2: the field msg_id belongs to the protocol"),
    (sending('{"type": "a", "x": {1}}'), ":2: the request a is not JSON: Object of type set"),
    (sending('{"type": "a", "x": float("nan")}'), ":2: the request a is not JSON"),
    (sending('{"type": "a", "x": "\\ud800"}'), ":2: the request a is not JSON"),
    (sending('{"type": "a", 1: 2}'), ":2: the name of a field must be a string"),
    (sending('{"type": "a", "x": __import__("random").random()}'), ":2: the same seed gave"),
    (sending('{"type": "a", "x": 1 / (55 - client.unique())}'), ":2: requests raised ZeroDivisionError"),
    (SEND + '    return {"type": "get"}\n' + JUDGE, ":1: requests returned"),
    (SEND + JUDGE + "def final(client):\n    yield 3\n", ":6: a request is a dict"),
    (judging("operations[0].nothing"), ":4: judge raised AttributeError"),
    (judging("yield 1 / 0"), ":4: judge raised ZeroDivisionError"),
    (judging("pass"), ":3: judge returned None"),
    (judging("return True"), ":3: judge returned True"),
    (judging("return ''"), ":3: judge returned ''"),
    (judging("yield from (); return False"), ":3: judge returned False"),
    (judging("yield False"), ":4: judge gave False"),
    (judging("yield 'lost', 3"), ":4: judge gave ('lost', 3)"),
    (judging("return [operations[0]]"), ":3: judge gave Workload"),
    (SEND + "class Model: ...\n", ":2: Model has no method for this get; it needs: def get(self)"),
    (SEND + MODEL.replace("self", "self, key"), ":2: Model has no method for this get"),
    (modelling("return self.nothing"), ":6: Model.get raised AttributeError"),
    (modelling("return {1}"), ":5: the answer of Model.get is not JSON"),
    (modelling("return __import__('random').random()"), ":5: Model.get gave two results"),
    (modelling("return 1", "items = []"), ": all objects of Model would share items"),
    (modelling("return 1", "def __init__(self, size): ..."), ":4: Model() raised TypeError"),
    (modelling("return 1", "def __init__(self): self.x = (x for x in ())"), ":4: Model() raised TypeError"),
]  # fmt: skip


@pytest.mark.parametrize(("source", "message"), MISTAKES, ids=[x[1] for x in MISTAKES])
def test_a_mistake_is_reported_with_its_file_and_line(tmp_path, source, message):
    with pytest.raises(UsageError, match="^" + re.escape(f"{tmp_path}/mine.py{message}")):
        run(tmp_path, source)


@pytest.mark.parametrize("decorator", ["cache", "singledispatchmethod", "partialmethod", "logged"])
def test_a_method_of_a_model_may_have_a_decorator(tmp_path, decorator):
    source = f"""
from functools import cache, partialmethod, singledispatchmethod, wraps
def logged(f): return wraps(f)(lambda *args: f(*args))
def requests(client): yield {{"type": "subtract", "a": 3, "b": 2}}
class Model:
    @{decorator}
    def subtract(self, b, a): return a - b
"""
    assert run(tmp_path, source)[0] != "fail"
    assert run(tmp_path, source, lambda *_, **__: {"value": -1})[0] == "fail"


def test_a_seed_gives_one_history_although_the_file_has_global_state(tmp_path):
    path = tmp_path / "mine.py"
    request = '{"type": "a", "n": next(numbers), "x": client.random.random()}'
    path.write_text("numbers = iter(range(999))\n" + sending(request))
    first, second, other = (recorded(path, lambda *_, **__: {}, seed=n)[0] for n in (1, 1, 2))
    assert first == second != other


def test_the_judge_sees_each_request_as_it_was_yielded(tmp_path):
    source = """
def requests(client): yield {"type": "put", "x": [client.number]}
def final(client):
    yield {"type": "get", "x": "final"}
    yield {"type": "all"}
def judge(operations):
    yield repr([(op.request, op.is_final, op.client, op.node, op.status) for op in operations[-3:]])
"""
    expected = [
        ({"type": "all"}, True, "c1", "n0", "ok"),
        ({"type": "get", "x": "final"}, True, "c2", "n1", "ok"),
        ({"type": "all"}, True, "c2", "n1", "ok"),
    ]
    assert run(tmp_path, source) == ("fail", f"problem: {expected}")


def test_a_scenario_finds_its_workload_beside_itself(tmp_path):
    (tmp_path / "bag.py").write_text(MANUAL["bag.py"])
    (tmp_path / "kill.toml").write_text(MANUAL["kill.toml"])
    assert load(tmp_path / "kill.toml").workload.kind == str(tmp_path / "bag.py")
    (tmp_path / "bag.py").unlink()
    with pytest.raises(UsageError, match=r"bag\.py: no such file"):
        load(tmp_path / "kill.toml")


def test_check_runs_a_workload_only_if_the_user_names_it(tmp_path, capsys):
    path, history, page = tmp_path / "fifo.py", tmp_path / "h.jsonl", tmp_path / "why.html"
    path.write_text(MANUAL["fifo.py"] + "print('it has run')\n")
    history.write_text(recorded(path, queue(end=-1))[0])
    capsys.readouterr()
    assert main(["check", str(history)]) == 2
    assert "it has run" not in (told := capsys.readouterr().err)
    assert f"--model {path}" in told
    assert main(["check", str(history), "--model", str(path), "--html", str(page)]) == 1
    out, err = capsys.readouterr()
    assert "it has run" in err
    assert "it has run" not in out
    assert "Model answers" in page.read_text()
