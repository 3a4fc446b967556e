"""The draws of faults: repeatable, apart from each other, and even."""

from wal.faults.draws import Stream, draw


def test_a_draw_depends_on_seed_stream_and_counter_only() -> None:
    assert draw(1, 2, 3) == draw(1, 2, 3)
    values = {draw(seed, stream, n) for seed in range(9) for stream in range(9) for n in range(9)}
    assert len(values) == 9**3
    one, other = Stream(7, "a"), Stream(7, "b")
    first = [one.bits() for _ in range(5)]
    again = Stream(7, "a")
    interleaved = [again.bits() for _ in range(5) if other.bits()]
    assert first == interleaved


def test_draws_are_spread_evenly() -> None:
    stream = Stream(3, "spread")
    counts = [0] * 10
    for _ in range(10_000):
        counts[stream.below(10)] += 1
    assert min(counts) > 850
    assert max(counts) < 1150


def test_a_stream_keeps_its_values_so_that_stored_seeds_keep_their_runs() -> None:
    stream = Stream(7, "link", 1, 2)
    assert [stream.below(10**9) for _ in range(3)] == [256832551, 594590913, 536284751]
