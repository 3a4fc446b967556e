"""The models rw-register, eventual-set, eventual-counter and kafka: one case for each anomaly."""

import itertools
import random

import pytest

from cluster.testing.check.history import HistoryError
from tests.support.histories import (
    RC,
    READ,
    RU,
    SENT,
    SER,
    SI,
    STRICT,
    finding,
    history_of,
    listed,
    op,
    poll,
    send,
    together,
    told,
    txn,
)


def final(value, end="ok"):
    return op("read", "final", value, end)


@pytest.mark.parametrize(
    ("expected", "operations"),
    [
        ("pass", [op("add", 1), op("read", None, [1, 1]), op("read", None, []), final([1])]),
        ("pass", [op("add", 1), op("add", 2, end="info"), final([1])]),
        ("lost", [op("add", 1), final([]), final([1])]),
        ("lost", [op("add", 1, end="info"), op("read", None, [1]), final([])]),
        ("invented", [op("read", None, [1]), op("add", 1), final([1])]),
        ("failed-add", [op("add", 1, end="fail"), final([1])]),
        ("unknown", [op("add", 1), op("read", None, [1])]),
        ("unknown", [op("add", 1), final([1]), final([], "fail")]),
        ("unknown", [final([])]),
    ],
)
def test_eventual_set(expected, operations):
    assert told("eventual-set", operations) == expected


def test_an_element_is_stable_when_the_last_read_that_lacks_it_has_begun():
    reads = [op("read", None, value) for value in ([1, 2], [2], [1, 2])]
    found = finding("eventual-set", [op("add", 1), op("add", 2), *reads, final([1, 2])])
    assert found.facts["stable_latencies_ms"] == {"0": 0, "0.5": 0, "0.95": 5, "0.99": 5, "1": 5}


def test_a_final_read_of_a_counter_takes_each_unknown_add_whole_or_not_at_all():
    adds = [op("add", 10), op("add", 4, end="info"), op("add", -3, end="info")]
    adds += [op("add", 1, end="fail"), op("read", None, 99)]
    fitting = [n for n in range(20) if told("eventual-counter", [*adds, final(n)]) == "pass"]
    assert fitting == [7, 10, 11, 14]
    assert told("eventual-counter", [*adds, final(8)]) == "wrong-sum"
    assert told("eventual-counter", adds) == "unknown"


@pytest.mark.parametrize(
    ("expected", "operations"),
    [
        ("pass", [*READ, listed(2), op("commit_offsets", {"k": 2}, end="info"), listed(5)]),
        ("pass", [*READ, send("c", 6, "info"), send("d", 7, "info"), poll(5, "b5", "d7")]),
        ("unknown", [*SENT, poll(0, "a2")]),
        ("lost-write", [*SENT, poll(0, "b5")]),
        ("poll-skip", [*READ, poll(1, "b5")]),
        ("nonmonotonic-poll", [*SENT, poll(0, "b5", "a2")]),
        ("nonmonotonic-poll", [*SENT, poll(3, "a2", "b5")]),
        ("nonmonotonic-send", [send("b", 5, by="c1"), send("a", 2, by="c1")]),
        ("inconsistent-offsets", [*READ, send("c", 5)]),
        ("duplicate", [*READ, poll(6, "b6")]),
        ("invented", [*READ, poll(6, "c6")]),
        ("failed-send", [*READ, send("c", 6, "fail"), poll(6, "c6")]),
        ("commit-ahead", [*READ, listed(5), op("commit_offsets", {"k": 5})]),
    ],
)
def test_kafka(expected, operations):
    assert told("kafka", operations) == expected


@pytest.mark.parametrize(
    ("name", "weakest", "operations"),
    [
        ("G0", RU, together("wx1 ry2 wy1", "wy2 rx1 wx2")),
        ("unwritten", RU, [txn("rx1"), txn("wx1")]),
        ("internal", RU, [txn("wx1 rx-")]),
        ("internal", RU, [txn("rx1 wx1")]),
        ("internal", RU, [txn("wx1"), txn("rx1 wx2 rx1")]),
        ("G1a", RC, [txn("wx1", "fail"), txn("rx1")]),
        ("G1b", RC, together("wx1 wx2", "rx1")),
        ("G1c", RC, together("wx1 ry1", "wy1 rx1")),
        ("internal", SER, together("wx1", "rx- rx1")),
        ("G-single", SER, together("wx1 wy1", "rx1 ry-")),
        ("G2", SER, together("rx- wy1", "ry- wx1")),
        ("no-order", SER, together("wx1 wy1", "wx2 wy2", "rx1 ry2")),
        ("G-single-realtime", STRICT, [txn("wx1"), txn("rx-")]),
        ("no-order", STRICT, [txn("wx1"), txn("wx2"), txn("rx1")]),
    ],
)
def test_each_anomaly_of_registers_fails_from_its_level_on(name, weakest, operations):
    levels = [RU, RC, SER, STRICT]
    found = [told("rw-register", operations, level) for level in levels]
    assert found == ["pass"] * levels.index(weakest) + [name] * (4 - levels.index(weakest))


def test_a_read_after_a_write_shows_the_order_of_blind_writes():
    assert told("rw-register", together("wx1 wy1 rx2", "wy2 wx2 ry1"), RU) == "G0"
    assert told("rw-register", together("wx1 rx2", "wx2"), RU) == "pass"


def test_no_interleaving_without_a_write_cycle_fails_read_uncommitted():
    """One store runs the steps in random order. The true order of the last writes decides."""
    rng, failed = random.Random(1), 0
    for _ in range(400):
        plans = [[(rng.choice("rw"), rng.choice("xy")) for _ in range(5)] for _ in range(3)]
        turns = [number for number in range(3) for _ in range(5)]
        rng.shuffle(turns)
        done, writers = [[], [], []], {"x": [], "y": []}
        for number in turns:
            f, key = plans[number][len(done[number])]
            writers[key] += [number] if f == "w" else []
            done[number].append([f, key, len(writers[key]) or None])
        lasts = [list(dict.fromkeys(reversed(who))) for who in writers.values()]
        is_acyclic = any(
            all(sorted(who, key=order.index) == who for who in lasts)
            for order in itertools.permutations(range(3))
        )
        operations = [op("txn", steps, span=(0, 1)) for steps in done]
        has_failed = finding("rw-register", operations, RU).verdict == "fail"
        assert not (has_failed and is_acyclic), done
        failed += has_failed
    assert failed > 10


def test_a_level_that_cannot_be_judged_is_refused():
    with pytest.raises(HistoryError, match="cannot check snapshot-isolation"):
        told("rw-register", [txn("rx-")], SI)


def test_read_uncommitted_lists_allow_dirty_reads_but_no_dirty_writes():
    aborted = [op("txn", [["append", 0, 1]], end="fail"), op("txn", [["r", 0, [1]]])]
    assert [told("list-append", aborted, level) for level in (RU, RC)] == ["pass", "G1a"]
    crossed = [op("txn", [["append", 0, n], ["append", 1, n]]) for n in (1, 2)]
    crossed.append(op("txn", [["r", 0, [1, 2]], ["r", 1, [2, 1]]]))
    assert told("list-append", crossed, RU) == "G0"


def has_order(history, level):
    def explains(order):
        state = {}
        for place, one in enumerate(order):
            if level is STRICT and any(later.ret < one.call for later in order[place:]):
                return False
            for f, key, value in one.argument:
                if f == "w":
                    state[key] = value
                elif one.status.value == "ok" and state.get(key) != value:
                    return False
        return True

    # A transaction of unknown outcome that did not happen is as good as one that comes last.
    return any(map(explains, itertools.permutations(history.operations)))


@pytest.mark.parametrize("level", [SER, STRICT])
@pytest.mark.long(1, core=True)
def test_the_search_agrees_with_trying_every_order(level):
    rng, verdicts = random.Random(1), []
    for _ in range(300):
        operations, written = [], {"x": ["-"], "y": ["-"]}
        for _ in range(5):
            keys = rng.sample("xy", rng.randint(1, 2))
            steps = [f"r{key}{rng.choice(written[key][-2:])}" for key in keys if rng.random() < 0.5]
            for key in keys if not steps or rng.random() < 0.3 else ():
                written[key].append(len(written[key]))
                steps.append(f"w{key}{written[key][-1]}")
            call = len(operations) + rng.random()
            span = (call, call + 4 * rng.random())
            operations.append(txn(" ".join(steps), rng.choice(["ok"] * 5 + ["info"]), span))
        verdicts.append(finding("rw-register", operations, level).verdict != "fail")
        assert verdicts[-1] == has_order(history_of(*operations), level), operations
    assert 30 < sum(verdicts) < 270
