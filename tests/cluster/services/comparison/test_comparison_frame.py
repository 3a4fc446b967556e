"""How the comparison pairs and counts observations."""

from tests.cluster.services.comparison.frame import MISSING, Difference, Known, Outcome, judge


def test_a_missing_observation_does_not_shift_the_others():
    outcome = judge([("get", 1), ("put", 2), ("get", 3)], [("get", 1), ("get", 4)], [])
    assert outcome.unexplained == [Difference("put", 2, MISSING), Difference("get", 3, 4)]
    assert outcome.counts() == "3 comparisons, 2 differences (0 known, 2 unexplained)"


def test_a_known_difference_excuses_only_its_own_answers():
    known = [Known("No quota.", "put", real="full", port="ok")]
    assert judge([("put", "full")], [("put", "ok")], known).agrees
    assert not judge([("put", "full")], [("put", "timeout")], known).agrees


def test_an_empty_or_unfinished_episode_is_no_agreement():
    assert not judge([], [], []).agrees
    assert not (judge([("get", 1)], [("get", 1)], []) + Outcome(errors=["crash"])).agrees
