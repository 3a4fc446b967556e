"""Every model against its definition, tried on small random runs, in every format that is read."""

import random
from collections import Counter
from collections.abc import Hashable
from itertools import count
from typing import Any

import pytest

from cluster.testing.check.data_types.cycles import Consistency
from cluster.testing.check.linearizable.methods import Method
from tests.cluster.testing.check.random_runs import (
    OPEN,
    TEXTS,
    answered,
    as_jsonl,
    by_key,
    has_order,
    register_step,
    run,
)
from tests.cluster.testing.check.texts import verdict_of

SEEDS = 400


class Keyed:
    """Something per key; `then(state, op)` returns the next state and the answer."""

    def __init__(self, initial, then):
        self._states, self._initial, self._then = {}, initial, then

    def __call__(self, op):
        state = self._states.get(op.get("key"), self._initial)
        self._states[op.get("key")], answer = self._then(state, op)
        return answer


def asker(stream, names, value):
    """Return a way to ask for one of `names`; the first look for everything and are asked with nil."""
    keys = stream.choice(([None], [None], ["x"], ["x", "y"], [7, 8]))

    def ask(drawn):
        f = drawn.choice(names)
        looks = f in ("read", "get", "dequeue", "drain")
        return {"f": f, "arg": None if looks else value(drawn, f), "key": drawn.choice(keys)}

    return ask


def keeps_its_keys_to_itself(ops, names):
    """Values that are [key value] are recognised by what looks at them: let one do."""
    return any(op.get("key") is not None for op in ops) and not any(op["f"] in names for op in ops)


# ---- objects -------------------------------------------------------------------------------------


def register_run(stream):
    values = stream.choice(([0, 1], [None, 1, 2], ["a", "b"], [-1, 2**70, 0.5], [[1, 2], [3, 4]]))

    def then(state, op):
        if op["f"] == "read":
            return state, state
        return (op["arg"], op["arg"]) if op["f"] == "write" else (state, None)

    ask = asker(stream, ("read", "read", "write"), lambda drawn, _: drawn.choice(values))
    ops = run(stream, stream.randint(1, 7), ask, Keyed(None, then))
    for op in stream.sample(ops, min(2, len(ops))):  # some compare-and-sets, right or wrong
        if op["f"] == "write":
            old = stream.choice([*values, None])
            op.update(f="cas", arg=[old, op["arg"]], res=[old, op["arg"]])
    reads = answered(ops, "read")
    if reads and stream.random() < 0.5:
        stream.choice(reads)["res"] = stream.choice([*values, None])
    return ops


def text_run(stream):
    values = stream.choice((["a", "b"], ["a", "ab", "b"], ["", "a"], ["x 0 y", "é"]))

    def then(state, op):
        if op["f"] == "get":
            return state, state
        return (op["arg"] if op["f"] == "put" else state + op["arg"]), op["arg"]

    names = ("get", "get", "put", "append", "append")
    ops = run(stream, stream.randint(1, 7), asker(stream, names, lambda d, _: d.choice(values)), Keyed("", then))  # fmt: skip
    gets = answered(ops, "get")
    if gets and stream.random() < 0.6:
        get = stream.choice(gets)
        text = get["res"]
        get["res"] = stream.choice((text[:-1], text[::-1], text + stream.choice(values)))
    return ops


def text_step(state, op):
    if op["f"] == "get":
        return [state] if op["status"] == "info" or op["res"] == state else []
    return [op["arg"] if op["f"] == "put" else state + op["arg"]]


def counter_run(stream):
    amounts = stream.choice(([1], [1, 2], [1, -1], [2, -3, 0], [2**70, 1]))

    def then(state, op):
        return (state, state) if op["f"] == "read" else (state + added(op), op["arg"])

    names = ("read", "read", "add", "add", "inc", "decrement")
    ops = run(stream, stream.randint(1, 7), asker(stream, names, lambda d, _: d.choice(amounts)), Keyed(0, then))  # fmt: skip
    reads = answered(ops, "read")
    if reads and stream.random() < 0.5:
        stream.choice(reads)["res"] += stream.choice([1, -1, *amounts])
    return ops


def added(op):
    return -op["arg"] if op["f"] == "decrement" else op["arg"]


def counter_step(state, op):
    if op["f"] == "read":
        return [state] if op["status"] == "info" or op["res"] == state else []
    return [state + added(op)]


def set_run(stream):
    most = stream.choice((2, 100))

    def then(state, op):
        if op["f"] == "read":
            return state, sorted(state)
        return state | {op["arg"]}, op["arg"]

    ask = asker(stream, ("read", "add", "add"), lambda drawn, _: drawn.randint(0, most))
    ops = run(stream, stream.randint(1, 7), ask, Keyed(frozenset(), then))
    reads = answered(ops, "read")
    if reads and stream.random() < 0.5:
        seen = stream.choice(reads)["res"]
        if seen and stream.random() < 0.5:
            seen.pop(stream.randrange(len(seen)))
        else:
            seen.append(stream.choice([99, *(op["arg"] for op in ops if op["f"] == "add")]))
    return ops


def set_step(state, op):
    if op["f"] == "add":
        return [state | {op["arg"]}]
    if op["status"] == "info":
        return [state]
    return [state] if len(op["res"]) == len(state) and state == frozenset(op["res"]) else []


OBJECTS: dict[str, tuple[Any, ...]] = {
    # model: how to run it, one step of the definition, the state at first, what looks at it
    "register": (register_run, register_step, None, "read"),
    "kv-append": (text_run, text_step, "", "get"),
    "counter": (counter_run, counter_step, 0, "read"),
    "set": (set_run, set_step, frozenset(), "read"),
}


@pytest.mark.parametrize("way", [Method.AUTO, Method.SEARCH], ids=["auto", "wgl"])
@pytest.mark.parametrize("model", OBJECTS)
@pytest.mark.long(1, core=True)
def test_a_judge_agrees_with_the_definition(model, way):
    draw, step, initial, look = OBJECTS[model]
    seen: Counter[Hashable] = Counter()
    for seed in range(SEEDS):
        stream = random.Random(f"{model} {way.value} {seed}")
        ops = draw(stream)
        if keeps_its_keys_to_itself(ops, (look,)):
            continue
        shown = [bool(answered(part, look)) for part in by_key(ops)]
        expected: bool | None = all(has_order(part, initial, step) for part in by_key(ops))
        if expected and model in ("counter", "set"):
            expected = {"counter": any, "set": all}[model](shown) or None
        text = stream.choice(TEXTS)(ops, stream)
        verdict = verdict_of(text, model, method=way)
        assert verdict == {True: "pass", False: "fail", None: "unknown"}[expected], (seed, text)
        seen[expected] += 1
    assert min(seen[True], seen[False]) > SEEDS / 20, seen


def arbitrary_set_run(stream):
    """Each read sees a prefix, or any part, of the elements whose adds have begun."""
    begun = []

    def ask(drawn):
        if drawn.random() < 0.5:
            return {"f": "read", "arg": None}
        begun.append(len(begun) + 1)
        return {"f": "add", "arg": begun[-1]}

    def apply(op):
        size = stream.randint(0, len(begun))
        return op["arg"] or (begun[:size] if stream.random() < 0.7 else stream.sample(begun, size))

    return run(stream, 8, ask, apply, lanes=3, odds=(85, 15, 0))


@pytest.mark.long(1, core=True)
def test_the_judge_of_sets_agrees_with_the_definition():
    stream, seen = random.Random(1), Counter()
    for _ in range(SEEDS):
        if answered(ops := arbitrary_set_run(stream), "read"):
            expected = "pass" if has_order(ops, frozenset(), set_step) else "fail"
            assert verdict_of(as_jsonl(ops, stream), "set") == expected, ops
            seen[expected] += 1
    assert min(seen["pass"], seen["fail"]) > 30, seen


# ---- transactions --------------------------------------------------------------------------------


def right_transactions(stream, keys, size, **clients):
    lists: dict[object, list[int]] = {}
    values = count(1)

    def ask(drawn):
        steps = [
            ["append", drawn.choice(keys), next(values)] if drawn.random() < 0.5
            else ["r", drawn.choice(keys), None]
            for _ in range(drawn.randint(1, 4))
        ]  # fmt: skip
        return {"f": "txn", "arg": steps}

    def apply(op):
        told = []
        for f, key, value in op["arg"]:
            if f == "append":
                lists.setdefault(key, []).append(value)
            told.append([f, key, value if f == "append" else list(lists.get(key, []))])
        return told

    return run(stream, size, ask, apply, **clients)


def transactions_run(stream):
    keys = stream.choice((["x"], ["x", "y"], [1, 2, 3]))
    ops = right_transactions(stream, keys, stream.randint(1, 6))
    for _ in range(stream.choice((0, 1, 1, 2))):
        change_a_read(stream, ops)
    if stream.random() < 0.2:
        exchange_two_values(stream, ops)
    return ops


def change_a_read(stream, ops):
    reads = [step for op in answered(ops, "txn") for step in op["res"] if step[0] == "r"]
    if not reads:
        return
    step = stream.choice(reads)
    key, seen = step[1], list(step[2] or ())
    if seen and stream.random() < 0.5:
        seen.pop(stream.choice((-1, stream.randrange(len(seen)))))
    else:
        own = [v for op in ops for f, k, v in op["arg"] if f == "append" and k == key]
        seen.insert(stream.choice((len(seen), 0)), stream.choice([*own, 99]))
    step[2] = seen or stream.choice(([], None))


def exchange_two_values(stream, ops):
    """Everywhere: the lists are consistent with each other, and perhaps with no order."""
    values = [v for op in ops for f, _, v in op["arg"] if f == "append"]
    if len(values) < 2:
        return
    one, two = stream.sample(values, 2)
    for op in answered(ops, "txn"):
        for step in op["res"]:
            if step[0] == "r":
                step[2] = [{one: two, two: one}.get(v, v) for v in step[2] or ()]


def transaction_step(state, op):
    lists = dict(state)
    told = op["res"] if op["status"] == "ok" else op["arg"]
    for (f, key, value), (_, _, seen) in zip(op["arg"], told, strict=True):
        if f == "append":
            lists[key] = (*lists.get(key, ()), value)
        elif op["status"] == "ok" and tuple(seen or ()) != lists.get(key, ()):
            return []
    return [frozenset(lists.items())]


@pytest.mark.parametrize("consistency", [Consistency.STRICT, Consistency.SERIALIZABLE])
@pytest.mark.long(1, core=True)
def test_transactions_agree_with_the_definition(consistency):
    """Exactly: appends that nobody read are traced by the transactions that made them."""
    seen: Counter[Hashable] = Counter()
    for seed in range(2 * SEEDS):
        stream = random.Random(f"transactions {seed}")
        ops = transactions_run(stream)
        timed = ops
        if consistency is Consistency.SERIALIZABLE:  # all at once
            timed = [op | {"call": 0, "ret": 1 if op["status"] == "ok" else OPEN} for op in ops]
        expected = has_order(timed, frozenset(), transaction_step)
        text = stream.choice(TEXTS)(ops, stream)
        verdict = verdict_of(text, "list-append", consistency=consistency)
        assert (verdict == "fail") == (not expected), (seed, text)
        seen[verdict] += 1
    assert min(seen["pass"], seen["fail"]) > SEEDS / 5, seen


@pytest.mark.long(1, core=True)
def test_a_real_run_has_no_anomaly_and_one_with_a_changed_read_mostly_does():
    caught = 0
    for seed in range(60):
        stream = random.Random(seed)
        ops = right_transactions(stream, "wxyz", 60, lanes=6, odds=(95, 5, 0))
        assert verdict_of(as_jsonl(ops, stream), "list-append") == "pass", seed
        steps = [step for op in answered(ops, "txn") for step in op["res"]]
        stream.choice([seen for f, _, seen in steps if f == "r" and seen]).pop()
        caught += verdict_of(as_jsonl(ops, stream), "list-append") == "fail"
    assert caught > 45


# ---- queues --------------------------------------------------------------------------------------


def queue_run(stream):
    most = stream.choice((2, 100))

    def then(state, op):
        if op["f"] == "enqueue":
            return (*state, op["arg"]), op["arg"]
        if op["f"] == "drain":
            return (), list(state)
        return state[1:], state[0] if state else None

    names = ("enqueue", "enqueue", "dequeue", "dequeue", "drain")
    ask = asker(stream, names, lambda drawn, _: drawn.randint(1, most))
    ops = run(stream, stream.randint(1, 7), ask, Keyed((), then))
    takers = answered(ops, "dequeue", "drain")
    if takers and stream.random() < 0.6:
        taker = stream.choice(takers)
        other = stream.choice([99, *(op["arg"] for op in ops if op["f"] == "enqueue")])
        if taker["f"] == "dequeue":
            taker["res"] = stream.choice((None, other))
        elif taker["res"] and stream.random() < 0.5:
            taker["res"].pop()
        else:
            taker["res"].append(other)
    return ops


def bag_step(*, is_strict):
    """A bag. Strictly: an empty answer says that it is empty, and a drain takes everything."""

    def step(state, op):
        if op["f"] == "enqueue":
            return [tuple(sorted((*state, op["arg"])))]
        if op["status"] == "info":
            return [()] if op["f"] == "drain" else [without(state, [v]) for v in state] or [state]
        taken = [op["res"]] if op["f"] == "dequeue" and op["res"] is not None else op["res"] or []
        left = without(state, taken)
        if left is None or (is_strict and left and (op["f"] == "drain" or not taken)):
            return []
        return [left]

    return step


def without(state, taken):
    """Return a bag without some values; None if they are not all in it."""
    left = list(state)
    for value in taken:
        if value not in left:
            return None
        left.remove(value)
    return tuple(left)


@pytest.mark.long(1, core=True)
def test_queues_agree_with_the_definition():
    """A failure is no bag; what is not one has no value that was doubled, invented, or out too early."""
    seen: Counter[Hashable] = Counter()
    for seed in range(3 * SEEDS):
        stream = random.Random(f"queue {seed}")
        ops = [op for op in queue_run(stream) if op["f"] != "dequeue" or op["status"] != "fail"]
        if not ops or keeps_its_keys_to_itself(ops, ("dequeue", "drain")):
            continue
        strict, lenient = (
            all(has_order(part, (), bag_step(is_strict=is_strict)) for part in by_key(ops))
            for is_strict in (True, False)
        )
        text = stream.choice(TEXTS)(ops, stream)
        verdict = verdict_of(text, "queue")
        assert not (verdict == "fail" and strict), (seed, text)
        assert verdict == "fail" or lenient, (seed, text)
        seen[verdict] += 1
    assert min(seen["pass"], seen["fail"]) > SEEDS / 5, seen
