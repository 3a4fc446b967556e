"""Lags and rates come from a history of bounded size."""

from dashboard.presenter.history import SAMPLES_MAX, History, Lag, Sample


def test_lag_in_ms_is_when_the_leader_passed_what_the_follower_has():
    def sample(ms, commit):
        return Sample(ms, ((1, 7, commit),))

    history = History(sample(1000 + 100 * n, 10 * n) for n in range(10))
    assert history.lag(55, 0, 1900) == Lag(400, False, 300), "passed between 1500 and 1600"
    assert history.lag(90, 0, 1900) is None, "nobody is known to be ahead"
    assert history.lag(-1, 0, 1900) == Lag(900, True, 900), "older than what is kept"
    assert history.lag(20, 0, 1400) == Lag(200, False, 100), "as of an earlier moment"


def test_rates_need_two_samples_and_forget_a_silence():
    history = History([Sample(1000, ((1, 7, 0),)), Sample(2000, ((1, 7, 500),))])
    assert history.commit_rate(0, 1500) is None
    assert history.commit_rate(0, 2000) == 500
    assert history.commit_rate(0, 9000) is None, "nothing was reported for a while"
    assert history.commit_rate(3, 2000) is None, "there is no such group"


def test_history_is_bounded():
    history = History(Sample(100 * n, ((1, 1, n),)) for n in range(SAMPLES_MAX + 5_000))
    assert len(history) <= SAMPLES_MAX


def test_a_commit_index_never_falls_in_the_history_even_if_its_node_dies():
    history = History(Sample(n, ((1, 1, c),)) for n, c in enumerate((5, 9, 7, None, 8), 1))
    assert [sample.high[0] for sample in history.between(0, 10)] == [5, 9, 9, 9, 9]


def test_samples_share_the_groups_that_have_not_changed():
    def sample(at_ms):
        return Sample(at_ms, ((1, 300, int("1000")), (2, 300, 1_000 + at_ms)))

    first, second = History(map(sample, (1, 2))).between(0, 2)
    assert [x is y for x, y in zip(first.groups, second.groups, strict=True)] == [True, False]
    assert second.groups == sample(2).groups
