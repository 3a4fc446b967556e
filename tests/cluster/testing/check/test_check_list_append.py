"""Anomalies of transactions: each in its smallest form, beside a history that only looks like it."""

import itertools
import random
from functools import partial

import pytest

from cluster.testing.check.data_types.cycles import FORBIDDEN, Consistency, Graph, Kind
from cluster.testing.check.data_types.list_append import check_list_append
from cluster.testing.check.finding import Verdict
from cluster.testing.check.history import HistoryError
from tests.support.histories import history_of, op


def txn(*steps, status="ok"):
    asked = [[f, key, None if f == "r" else value] for f, key, value in steps]
    return partial(op, "txn", asked, list(map(list, steps)) if status == "ok" else None, status)


def a(key, value):
    return ("append", key, value)


def r(key, *values):
    return ("r", key, list(values))


def overlapping(*transactions):
    """All begin before the first ends, so real time says nothing."""
    return history_of(*(one(span=(n, 100 + n)) for n, one in enumerate(transactions)))


def one_by_one(*transactions):
    """Each ends before the next begins."""
    return history_of(*(one() for one in transactions))


def anomalies(history, consistency=Consistency.STRICT):
    found = check_list_append(history, consistency)
    names = set(found.facts["anomalies"])
    assert (found.verdict is Verdict.FAIL) == bool(names)
    return names


CASES = {
    # name: what has it, and what has it not
    "G0": (
        [txn(a("x", 1), a("y", 1)), txn(a("x", 2), a("y", 2)), txn(r("x", 1, 2), r("y", 2, 1))],
        [txn(a("x", 1), a("y", 1)), txn(a("x", 2), a("y", 2)), txn(r("x", 1, 2), r("y", 1, 2))],
    ),
    "G1a": (
        [txn(a("x", 1), status="fail"), txn(r("x", 1))],
        [txn(a("x", 1), status="info"), txn(r("x", 1))],
    ),
    "G1b": (
        [txn(a("x", 1), a("x", 2)), txn(r("x", 1)), txn(r("x", 1, 2))],
        [txn(a("x", 1), r("x", 1), a("x", 2)), txn(r("x", 1, 2)), txn(r("x"))],
    ),
    "G1c": (
        [txn(a("x", 1), r("y", 1)), txn(a("y", 1), r("x", 1))],
        [txn(a("x", 1), r("y", 1)), txn(a("y", 1), r("x"))],
    ),
    "G-single": (
        [txn(a("x", 1), a("y", 1)), txn(r("x", 1), r("y")), txn(r("y", 1))],
        [txn(a("x", 1), a("y", 1)), txn(r("x"), r("y")), txn(r("y", 1), r("x", 1))],
    ),
    "G2": (
        [txn(r("x"), a("y", 1)), txn(r("y"), a("x", 1)), txn(r("x", 1), r("y", 1))],
        [txn(r("x"), a("y", 1)), txn(r("y", 1), a("x", 1)), txn(r("x", 1), r("y", 1))],
    ),
    "internal": (
        [txn(a("x", 1), r("x"))],
        [txn(a("x", 1), r("x", 1))],
    ),
    "incompatible-order": (
        [txn(a("x", 1)), txn(a("x", 2)), txn(r("x", 1, 2)), txn(r("x", 2))],
        [txn(a("x", 1)), txn(a("x", 2)), txn(r("x", 1, 2)), txn(r("x", 1))],
    ),
    "duplicate": (
        [txn(a("x", 1)), txn(r("x", 1, 1))],
        [txn(a("x", 1)), txn(a("x", 2)), txn(r("x", 1, 2))],
    ),
    "unwritten": (
        [txn(r("x", 9))],
        [txn(a("x", 9), status="info"), txn(r("x", 9))],
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", CASES)
def test_an_anomaly_is_found_and_its_neighbour_is_none(name):
    bad, good = CASES[name]
    # What was read of a transaction half done, it also overwrote: a cycle with one rw.
    more = {"G-single"} if name == "G1b" else set()
    assert anomalies(overlapping(*bad)) == {name} | more
    assert anomalies(overlapping(*good)) == set()


TIMED = {
    "G0-realtime": (
        [txn(a("x", 2)), txn(a("x", 1)), txn(r("x", 1, 2))],
        [txn(a("x", 1)), txn(a("x", 2)), txn(r("x", 1, 2))],
    ),
    "G1c-realtime": (
        [txn(r("x", 1)), txn(a("x", 1))],
        [txn(a("x", 1)), txn(r("x", 1))],
    ),
    "G-single-realtime": (
        [txn(a("x", 1)), txn(r("x")), txn(r("x", 1))],
        [txn(r("x")), txn(a("x", 1)), txn(r("x", 1))],
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", TIMED)
def test_an_anomaly_of_real_time_counts_for_strict_serializability_only(name):
    bad, good = TIMED[name]
    assert anomalies(one_by_one(*bad)) == {name}
    assert anomalies(one_by_one(*bad), Consistency.SERIALIZABLE) == set()
    assert anomalies(overlapping(*bad)) == set()
    assert anomalies(one_by_one(*good)) == set()


def test_two_anti_dependencies_that_time_closes_are_a_g2_of_real_time():
    """T1 overlaps both others, of which T2 ends before T0 begins."""
    t0, t1, t2 = txn(r("x")), txn(a("x", 1), r("y")), txn(a("y", 1))
    history = history_of(t0(span=(3, 4)), t1(span=(0, 5)), t2(span=(1, 2)))
    assert anomalies(history) == {"G2-realtime"}
    assert anomalies(history, Consistency.SERIALIZABLE) == set()


@pytest.mark.parametrize(
    ("consistency", "forbidden"),
    [
        (Consistency.READ_COMMITTED, {"G0", "G1c"}),
        (Consistency.SERIALIZABLE, {"G0", "G1c", "G-single", "G2"}),
    ],
)
def test_a_weaker_promise_allows_more(consistency, forbidden):
    for name in ("G0", "G1c", "G-single", "G2"):
        expected = {name} & forbidden
        assert anomalies(overlapping(*CASES[name][0]), consistency) == expected
    assert forbidden == {known.name for known in FORBIDDEN[consistency]}


def test_an_append_that_is_acknowledged_and_missing_from_a_later_read_is_found():
    """No read ever shows it: it stands behind everything that was read, and so behind the reader."""
    assert anomalies(one_by_one(txn(a("x", 1)), txn(r("x")))) == {"G-single-realtime"}
    assert anomalies(one_by_one(txn(a("x", 1), status="info"), txn(r("x")))) == set()


def test_unread_appends_come_after_those_that_were_read():
    history = one_by_one(txn(a("x", 2)), txn(a("x", 1)), txn(r("x", 1)))
    assert anomalies(history) == {"G0-realtime"}


def test_a_transaction_of_unknown_outcome_counts_once_a_value_of_it_was_seen():
    half = [txn(a("x", 1), a("y", 1), status="info"), txn(r("x", 1), r("y")), txn(r("y", 1))]
    assert anomalies(overlapping(*half)) == {"G-single"}


def test_a_list_that_changes_within_a_transaction_is_a_contradiction():
    assert anomalies(overlapping(txn(r("x"), r("x", 1)), txn(a("x", 1)))) == {
        "internal",
        "G-single",
    }
    assert anomalies(overlapping(txn(r("x", 1), r("x", 1)), txn(a("x", 1)))) == set()


OWN_ORDER = {
    "its own append, before it made it": [txn(r("x", 1), a("x", 1))],
    "the same, behind what it had appended": [txn(a("x", 1), r("x", 1, 2), a("x", 2))],
    "two appends the other way round": [txn(a("x", 1), a("x", 2)), txn(a("x", 3)), txn(r("x", 2, 1, 3))],
    "the second of two appends alone": [txn(r("x", 2)), txn(a("x", 1), a("x", 2))],
}  # fmt: skip


@pytest.mark.parametrize("consistency", Consistency)
@pytest.mark.parametrize("name", OWN_ORDER)
def test_a_transaction_takes_its_own_steps_in_order(name, consistency):
    """Elle's future reads among them; no consistency allows it."""
    assert "internal" in anomalies(overlapping(*OWN_ORDER[name]), consistency)


def test_under_read_committed_a_second_read_may_see_more_and_never_less_of_its_own():
    rules = Consistency.READ_COMMITTED
    fuzzy = [txn(r("x"), r("x", 1)), txn(a("x", 1))]
    assert anomalies(overlapping(*fuzzy), rules) == set()
    assert "internal" in anomalies(overlapping(*fuzzy), Consistency.SERIALIZABLE)
    assert anomalies(overlapping(txn(a("x", 1), r("x", 1), r("x"))), rules) == {"internal"}
    assert anomalies(overlapping(txn(a("x", 1), r("x"))), rules) == {"internal"}


def test_a_value_that_failed_to_be_appended_may_be_appended_again():
    again = [txn(a("x", 1), status="fail"), txn(a("x", 1)), txn(r("x", 1))]
    for order in itertools.permutations(again):
        assert anomalies(overlapping(*order)) == set()
    assert anomalies(overlapping(again[0], again[0], again[2])) == {"G1a"}
    with pytest.raises(HistoryError, match="second time"):
        check_list_append(overlapping(again[0], again[1], again[1]))


def test_a_cycle_is_told_with_the_reason_of_each_edge():
    finding = check_list_append(overlapping(*CASES["G-single"][0]))
    text = "\n".join(finding.lines)
    assert "T1 [read x → [1], read y → []]" in text
    assert "(rw): list y was read without 1" in text
    assert "(wr): list x was read up to 1" in text
    finding = check_list_append(overlapping(*CASES["G0"][0]))
    assert "(ww): list x holds 1 right before 2" in "\n".join(finding.lines)
    finding = check_list_append(one_by_one(*TIMED["G-single-realtime"][0]))
    assert "ended before the second began" in "\n".join(finding.lines)


def test_a_long_cycle_is_told_in_its_order():
    size = 9
    history = overlapping(*[txn(r(f"k{n}"), a(f"k{(n + 1) % size}", n)) for n in range(size)])
    finding = check_list_append(history)
    assert set(finding.facts["anomalies"]) == {"G2"}
    arrows = [line.split("(")[0].split() for line in finding.lines if "(rw)" in line]
    assert len(arrows) == size
    assert [arrow[2] for arrow in arrows] == [arrow[0] for arrow in (*arrows[1:], arrows[0])]


def test_a_value_that_is_appended_twice_cannot_be_traced():
    with pytest.raises(HistoryError, match="second time"):
        check_list_append(overlapping(txn(a("x", 1)), txn(a("x", 1))))
    with pytest.raises(HistoryError, match="second time"):
        check_list_append(overlapping(txn(a("x", 1), a("x", 1))))


def test_without_a_read_nothing_is_known():
    assert check_list_append(overlapping(txn(a("x", 1)))).verdict is Verdict.UNKNOWN


def test_parts_that_are_connected_are_those_of_the_definition():
    stream = random.Random(4)
    for _ in range(120):
        size = stream.randint(2, 12)
        graph = Graph(size)
        edges = {(stream.randrange(size), stream.randrange(size)) for _ in range(2 * size)}
        for from_, to in edges:
            graph.add(from_, to, Kind.WW)
        reach = {n: {n} for n in range(size)}
        for _ in range(size):
            for from_, to in edges:
                for known in reach.values():
                    if from_ in known:
                        known.add(to)
        expected = {
            frozenset(m for m in range(size) if m in reach[n] and n in reach[m])
            for n in range(size)
        }  # fmt: skip
        found = {frozenset(part) for part in graph.components(Kind.WW)}
        assert found == {part for part in expected if len(part) > 1}
        for part in found:
            first, second = sorted(part)[:2]
            path = graph.path(first, second, Kind.WW, set(part))
            assert path is not None
            assert path[0].from_ == first
            assert path[-1].to == second
            assert all(one.to == two.from_ for one, two in itertools.pairwise(path))


def test_real_time_is_an_order_of_what_does_not_overlap():
    spans = [(0, 3), (1, 2), (4, 6), (5, None), (7, 8)]
    graph = Graph(len(spans))
    graph.add_time(spans)
    for one, (_, ended) in enumerate(spans):
        for two, (began, _) in enumerate(spans):
            if one == two:
                continue
            within = set(range(100))
            path = graph.path(one, two, Kind.TIME, within)
            assert (path is not None) == (ended is not None and ended < began), (one, two)


def test_snapshot_isolation_allows_write_skew_and_says_so_but_no_long_fork():
    last = txn(r("x", 1), r("y", 1))
    skew = overlapping(txn(r("x"), a("y", 1)), txn(r("y"), a("x", 1)), last)
    assert anomalies(skew, Consistency.SERIALIZABLE) == {"G2"}
    assert anomalies(skew, Consistency.SNAPSHOT) == set()
    assert "write skew" in check_list_append(skew, Consistency.SNAPSHOT).reason
    writers = txn(a("x", 1)), txn(a("y", 1))
    fork = overlapping(*writers, txn(r("x", 1), r("y")), txn(r("x"), r("y", 1)))
    assert anomalies(fork, Consistency.SNAPSHOT) == {"G-nonadjacent"}
    assert anomalies(overlapping(*CASES["G-single"][0]), Consistency.SNAPSHOT) == {"G-single"}
    assert "skew" not in check_list_append(overlapping(*writers, last), Consistency.SNAPSHOT).reason
