"""At full speed, the ring shows an earlier frame, unless a role, a term or a fault has changed since."""

from cluster.emulator.status.symbols import standings
from dashboard.screen.controller import Controller
from tests.dashboard.fake_source import FakeSource
from tests.dashboard.scenes import frames_of


def test_the_ring_lags_only_while_the_roles_stay():
    source = FakeSource(frames_of("election", 3))
    deck, lags = Controller(source, lambda: source.latest().unix_ms), set()
    deck.turn_to("ring")
    while source.advance():
        deck.collect()
        shown, newest = deck.picture.frame, source.latest()
        assert standings(shown, 0) == standings(newest, 0)
        lags.add(newest.unix_ms - shown.unix_ms)
    assert 0 < max(lags) < 1_000
