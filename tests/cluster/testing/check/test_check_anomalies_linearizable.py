"""Each model and method of linearizability: no anomaly passes, and each explanation is true."""

import random
from collections import Counter
from itertools import count

import pytest

from cluster.testing.check.budget import Budget
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.judge import Rules, judge
from cluster.testing.check.linearizable.methods import Method
from cluster.testing.check.linearizable.models import RegisterModel
from cluster.testing.check.linearizable.proofs import find_proof
from tests.cluster.testing.check.random_runs import OPEN, answered, as_jsonl, has_order, run

MODELS = {
    "register": (None, ("read", "read", "write")),
    "cas": (None, ("read", "read", "write", "cas", "cas")),
    "kv-append": ("", ("get", "get", "put", "append", "append")),
    "counter": (0, ("read", "add")),
}
READS = ("read", "get")


def step(state, op):
    """The definition of all four models."""
    if op["f"] in READS:
        return [state] if op["status"] != "ok" or op["res"] == state else []
    if op["f"] == "cas":
        return [op["arg"][1]] if op["arg"][0] == state else []
    return [state + op["arg"] if op["f"] in ("append", "add") else op["arg"]]


def right_run(model, stream, size, numbers):
    """Return operations that know their position and the state before and after them."""
    initial, names = MODELS[model]
    states = [initial]

    def ask(drawn):
        f, n = drawn.choice(names), next(numbers)
        arguments = {"write": n, "cas": [states[-1], n], "add": 2**n}
        return {"f": f, "arg": None if f in READS else arguments.get(f, f"<{n}>")}

    def apply(op):
        op["before"] = states[-1]
        if op["f"] not in READS:
            after = step(states[-1], op)
            states.extend(after)
            if not after and op["status"] == "ok":
                op["status"] = "fail"
        op.update(after=states[-1], position=len(states))
        return states[-1] if op["f"] in READS else op["arg"]

    return run(stream, size, ask, apply)


def judged(ops, model):
    """Return the judgement of each method."""
    history = read_history(as_jsonl(ops, random.Random(0)).encode())
    for operation, op in zip(history.operations, ops, strict=True):
        operation.position = op["position"] if op["status"] == "ok" else None
    budget = Budget()
    return {method: judge(history, model, Rules(budget, method)) for method in Method}


def exact_methods(model):
    return [Method.AUTO, Method.SEARCH, *([Method.ZONES] if model == "register" else [])]


def anomalies(ops):
    """Yield (name, operation, changes) for each way to break a run in which no value repeats."""
    for read in answered(ops, *READS):
        yield "invented", read, {"res": "?" if read["f"] == "get" else -1}
        for op in answered(ops, "write", "cas", "put", "append", "add"):
            others = [
                one for one in ops
                if one is not op and one["f"] not in READS and one.get("position", OPEN) < op["position"]
            ]  # fmt: skip
            if op["ret"] < read["call"] and all(one["ret"] < op["call"] for one in others):
                yield "stale", read, {"res": op["before"], "position": op["position"] - 1}
            if read["ret"] < op["call"]:
                yield "future", read, {"res": op["after"], "position": op["position"]}
            if read["res"] == op["after"]:
                yield "failed write is read", op, {"status": "fail"}
    for first, second in zip(answered(ops, "cas"), answered(ops, "cas")[1:], strict=False):
        pair = [first["arg"][0], second["arg"][1]]
        yield "lost update", second, {"arg": pair, "res": pair}


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("model", MODELS)
def test_a_right_history_with_one_anomaly_passes_no_method(model):
    tried = Counter()
    for seed in range(25):
        stream = random.Random(seed)
        ops = right_run(model, stream, 20, count(1))
        right = judged(ops, model)
        assert all(right[method].verdict == "pass" for method in exact_methods(model)), seed
        assert all(judgement.verdict != "fail" for judgement in right.values()), seed
        ways = list(anomalies(ops))
        stream.shuffle(ways)
        for name, victim, changes in {way[0]: way for way in ways}.values():
            tried[name] += 1
            wrong = judged([op | changes if op is victim else op for op in ops], model)
            assert all(wrong[method].verdict == "fail" for method in exact_methods(model)), seed
            for judgement in wrong.values():
                assert judgement.verdict != "pass", (seed, name)
                if name == "stale" and judgement.counterexample and model != "counter":
                    read, write = judgement.counterexample.culprits
                    assert read.call == victim["call"], seed
                    assert write.ret < read.call, seed
                    assert f"{write} was acknowledged before" in judgement.findings[0].reason
    assert len(tried) == 4 + (model == "cas")
    assert min(tried.values()) >= 10


def check_explanation(example, ops, initial):
    """Hold a reason against the history. Return whether it claims to be a proof."""
    reason, named = example.reason, [ops[op.number] for op in example.culprits]
    answer, other = named[0], named[-1]
    value = answer["arg"][0] if answer["f"] == "cas" else answer["res"]
    if "acknowledged" in reason or "had seen" in reason:
        assert other["status"] == "ok"
        assert other["ret"] < answer["call"]
        assert (other["f"] in READS) == ("had seen" in reason)
    if "before the first write" in reason:
        assert answer["ret"] < other["call"]
    claims = ("stale", "lost update", "nobody wrote", "before the first write", "does not show")
    if not any(claim in reason for claim in claims):
        return False
    assert all(str(op) in reason for op in example.culprits)

    def matters(op):
        found_or_written = op["arg"] if op["f"] == "cas" else [op["res"]]
        is_put = op["f"] == "put" and value.startswith(op["arg"])
        return op in named or op["status"] != "ok" or value in found_or_written or is_put

    # A proof holds even if all operations on other values may have happened at any later time.
    loose = [op if matters(op) else op | {"status": "info", "ret": OPEN} for op in ops]
    assert not has_order(loose, initial, step)
    return True


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("model", MODELS)
def test_verdicts_and_explanations_of_small_histories_agree_with_brute_force(model):
    initial, seen = MODELS[model][0], Counter()
    for seed in range(150):
        stream = random.Random(seed)
        numbers = count(1) if seed % 2 else iter(stream.choices((1, 2, 3), k=8))
        ops = right_run(model, stream, 8, numbers)
        if not answered(ops, *READS):
            continue
        states = [initial, *(op["after"] for op in ops if "after" in op)]
        for op in stream.choices(answered(ops, *READS, "cas"), k=2):
            op["res"] = stream.choice(states)
            if op["f"] == "cas":
                op["arg"] = op["res"] = [op["res"], op["arg"][1]]
        truth = "pass" if has_order(ops, initial, step) else "fail"
        seen[truth] += 1
        print("seed", seed)
        also = {Method.ZONES: ["unknown"], Method.WITNESS: ["unknown", "fail"]}
        for method, judgement in judged(ops, model).items():
            assert judgement.verdict in (truth, *also.get(method, ()))
            if judgement.counterexample:
                seen["proofs"] += check_explanation(judgement.counterexample, ops, initial)
    assert min(seen["pass"], seen["fail"]) > 20
    assert seen["proofs"] > seen["fail"] or model == "counter"


@pytest.mark.parametrize("method", Method)
def test_a_stale_read_is_not_blamed_on_a_write_that_began_after_it(log, method):
    history = log(
        """0 write 100
        0 write 200
        1 :invoke :read nil
        0 :invoke :write 300
        1 :ok :read 100
        0 :ok :write 300"""
    )
    for op, position in zip(history.operations, (1, 2, 3, 3), strict=True):
        op.position = position
    assert judge(history, "cas", Rules(Budget(), method)).findings[0].reason == (
        "stale read: write 200 (process 0, line 3) was acknowledged before"
        " read → 100 (process 1, line 5) began, but it returned an older value"
    )


@pytest.mark.parametrize("ending", ["ok", "info"])
def test_a_stale_read_is_no_witness_against_a_right_one(log, ending):
    history = log(
        f"""0 write 100
        0 :invoke :cas [100 200]
        0 :{ending} :cas [100 200]
        1 read 200
        1 read 100
        1 read 200"""
    )
    *_, stale, right = history.operations
    assert find_proof(history.operations, RegisterModel, [right]).operations[0] is stale
