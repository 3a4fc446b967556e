"""Which recorded messages the ring shows, and how far each has come.

In a slow or held cluster, a message moves by its own times. A fast cluster delivers hundreds between two
pictures. There, each link shows its most important recent message, and requests and replies move in turns.

A record's `family` is set if it is routine (heartbeats, appends, reads), and its `fate` is its delivery
state. A record without a `receiver` is a step within a node, and no message. A flight is a message with its
position on a link.
"""

from collections import Counter
from collections.abc import Sequence
from statistics import median
from typing import Final, NamedTuple

from cluster.emulator.status.messages import HEARTBEATS, MessageRecord
from cluster.emulator.status.raft_messages import READS
from cluster.external.maelstrom.inference.messages import names_reply
from dashboard.presenter.text import Span, clip
from node.config import SLOW_LATENCY_MS

FLIGHT_US: Final = SLOW_LATENCY_MS * 1_000
"""The shortest time for which a message is shown."""
RECENT_US: Final = 2 * FLIGHT_US
LAST_KEPT: Final = 200
"""The newest records give the legend and the speed of each link."""
WORDS_MAX: Final = 12
HELD_AT: Final = 0.25
DROPPED_AT: Final = 0.5
OVERDUE_AT: Final = 0.9


class Flight(NamedTuple):
    """A message, and how far it has come on its link: `share` is 0 at the sender and 1 at the receiver."""

    record: MessageRecord
    share: float


class Flights(NamedTuple):
    """The messages of one picture. Those of a fast cluster are only a sample."""

    shown: Sequence[Flight]
    is_sample: bool


def current(records: Sequence[MessageRecord], now_us: int) -> list[MessageRecord]:
    """Return the records that the ring may still need: the newest `LAST_KEPT`, and older rare or recent messages.

    Under load, most records are routine messages that ended too long ago to be drawn.
    """
    since_us = now_us - RECENT_US
    older = records[:-LAST_KEPT]

    def is_worth_keeping(record: MessageRecord) -> bool:
        """Tell whether a record is a message that is rare or recent."""
        is_routine = bool(record.family)
        is_recent = (record.ended_us or now_us) > since_us
        return bool(record.receiver) and (is_recent or not is_routine)

    return [*filter(is_worth_keeping, older), *records[-LAST_KEPT:]]


def are_fast(records: Sequence[MessageRecord]) -> bool:
    """Tell whether most recent messages arrived too fast for their flight to be shown in real time.

    This can be so even in a cluster with long election timeouts.
    """
    latencies_us = [
        record.received_us - record.at_us
        for record in records[-LAST_KEPT:]
        if record.received_us is not None
    ]
    return bool(latencies_us) and median(latencies_us) < FLIGHT_US / 2


def thinned(flights: Sequence[Flight]) -> list[Flight]:
    """Keep one message for each pair of nodes if so many are drawn as words that they would hide each other.

    The most important message of a pair stays, and among equals the newest.
    """
    moving = (flight.record for flight in flights if flight.record.fate != "held")
    # `token` gives a meaning only for a sign, so an empty meaning marks a word.
    drawn_as_words = sum(not meaning for _, meaning in map(token, moving))
    if drawn_as_words <= WORDS_MAX:
        return list(flights)
    ranked = sorted(flights, key=lambda flight: (_rank(flight.record), flight.record.at_us))
    last_by_pair = {
        frozenset((flight.record.sender, flight.record.receiver)): flight for flight in ranked
    }
    return list(last_by_pair.values())


def in_real_time(records: Sequence[MessageRecord], now_us: int) -> list[Flight]:
    """Place each message on its link by the time since it left, and return the most important ones first.

    A message that has not arrived moves as fast as the last one that arrived on its link. If it is overdue, it waits
    just before the receiver.
    """
    latency_us_by_link: dict[tuple[str, str], int] = {}
    flights = []
    for record in records:
        link = (record.sender, record.receiver)
        departed_us = record.held_until_us or record.at_us
        if record.received_us is not None:
            latency_us_by_link[link] = record.received_us - departed_us
        share = (now_us - departed_us) / max(FLIGHT_US, latency_us_by_link.get(link, 0))
        if record.fate == "held":
            flights.append(Flight(record, HELD_AT))
        elif record.fate == "under way" and share >= 0:
            flights.append(Flight(record, min(share, OVERDUE_AT)))
        elif record.receiver and 0 <= share < 1:  # it has ended, but its animation has not
            flights.append(_flight(record, share))
    # Messages pile up before a frozen node and behind a hold. One of each kind stands for the pile.
    piles = {
        (flight.record.sender, flight.record.receiver, flight.record.kind, flight.share): flight
        for flight in flights
    }
    return sorted(piles.values(), key=lambda flight: -_rank(flight.record))


def sampled(records: Sequence[MessageRecord], now_us: int) -> list[Flight]:
    """Choose one recent message for each link of a fast cluster, and return the most important ones first.

    The positions are an animation: requests cross their links for `FLIGHT_US`, and then replies do.
    """
    phase, into_us = divmod(now_us % RECENT_US, FLIGHT_US)
    shows_replies = phase == 1  # requests and replies alternate
    recent = [
        record for record in records if record.receiver and 0 <= now_us - record.at_us <= RECENT_US
    ]
    counts = Counter(record.kind for record in recent)
    due = [record for record in recent if names_reply(record.kind) == shows_replies] or recent
    # The last record of a link wins. Within a rank that is the rarest kind, which helps with the unknown kinds of a
    # user's program.
    due.sort(key=lambda record: (_rank(record), -counts[record.kind]))
    chosen = {(record.sender, record.receiver): record for record in due}
    ranked = sorted(chosen.values(), key=_rank, reverse=True)
    return [_flight(record, into_us / FLIGHT_US) for record in ranked]


def _flight(record: MessageRecord, share: float) -> Flight:
    """Place a message on its link. One that was dropped or lost gets no further than `DROPPED_AT`."""
    return Flight(record, min(share, DROPPED_AT) if record.failed else share)


def _rank(record: MessageRecord) -> int:
    """Return a message's importance: heartbeats have the lowest, then other routine messages, then rare ones."""
    if record.family == HEARTBEATS:
        return 0
    return 1 if record.family else 2


def token(record: MessageRecord) -> tuple[Span, str]:
    """Return the sign or word that is drawn for a message, and its meaning for the legend (empty for a word)."""
    if record.family == HEARTBEATS:
        return (
            (("•", "good"), "reply") if names_reply(record.kind) else (("●", "good"), "heartbeat")
        )
    if record.family == READS:
        return ("yes" if names_reply(record.kind) else "read?", "replay"), ""
    if record.kind == "Append":
        return ("■", "starting"), "append"
    if record.kind == "AppendReply" and record.accepted:
        return ("✓", "starting"), "stored"
    # The reply to a vote request, or a rejected Append.
    if record.accepted is not None:
        return ("yes", "crown") if record.accepted else ("no", "alarm"), ""
    if word := {"Vote": "vote?", "PreVote": "pre?"}.get(record.kind):
        return (word, "held"), ""
    return (clip(record.kind, 14), "strong selected"), ""
