"""Raft's three timers depend on each other, so those that a user has not given follow the given ones, or the hardware."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from cluster.common.exits import UsageError
from cluster.emulator.status.knobs import Knobs
from node.config import ELECTION_MS, TIMER_MS_MAX, NodeSettings, Timers
from node.hardware.machines import Hardware
from wal.common.devices import transfer_ns
from wal.common.quantities import MS, SECOND

BEATS: Final = 3
"""Heartbeats in the shortest election timeout, as with the defaults."""
_VOTES: Final = 3
"""A default timeout has time for so many votes: a PreVote, the vote, and a margin."""
_QUEUE_BYTES: Final = 64 << 10
"""What a vote may find ahead of it, at a busy NIC and at a busy disk."""
_STEP_MS: Final = 50
OWN_TIMERS: Final = NodeSettings().timers


def timers_of(settings: Knobs | NodeSettings) -> Timers:
    """Return the timers as they are set, without slow motion."""
    return Timers(settings.heartbeat_ms, settings.election_ms_min, settings.election_ms_max)


def following(before: Timers, given: Mapping[str, Any]) -> Timers:
    """Return the timers after a change. The range keeps its proportion, and the heartbeat stays well below it."""
    beat, low, high = (given.get(name, old) for name, old in before._asdict().items())
    ratio = before.election_ms_max / before.election_ms_min
    if "election_ms_min" not in given:
        if high < low:
            low = max(2, round(high / ratio))
        if "heartbeat_ms" in given and beat >= low:
            low = min(BEATS * beat, given.get("election_ms_max", TIMER_MS_MAX))
    if "election_ms_max" not in given:
        high = min(round(low * ratio), TIMER_MS_MAX)
    if "heartbeat_ms" not in given and low != before.election_ms_min:
        was_usual = beat == _usual_beat(before.election_ms_min)
        beat = _usual_beat(low) if was_usual else min(beat, max(1, low // BEATS))
    return Timers(beat, low, high)


def with_fitting_timers(
    given: Mapping[str, Any], base: NodeSettings | None = None
) -> dict[str, Any]:
    """Complete the settings of a new cluster, if their timers contradict the others of `base` or the defaults."""
    before = timers_of(base or NodeSettings())
    wanted = Timers(*(given.get(name, old) for name, old in before._asdict().items()))
    is_valid = all(type(ms) is int and 0 < ms <= TIMER_MS_MAX for ms in wanted)
    if not is_valid or _is_ordered(wanted):  # `ClusterSpec` names an invalid value
        return dict(given)
    return {**given, **following(before, given)._asdict()}


def usual_timers(settings: NodeSettings, *, slow: bool = False) -> Timers:
    """Return the default timers of a cluster without emulated hardware. Slow motion stretches raftdeck's own, not etcd's."""
    plain = NodeSettings(**settings.shared_settings())
    return replace(plain, slow=slow, **OWN_TIMERS._asdict()).timers_at(slow=False)


def fitting_timers(hardware: Hardware, usual: Timers = OWN_TIMERS) -> Timers:
    """Return the default timers for emulated machines: the `usual` ones, unless the machines need longer ones."""
    needed_ns = _VOTES * (vote_ns(hardware) + _queue_ns(hardware))
    low = -(-needed_ns // (_STEP_MS * MS)) * _STEP_MS
    if low <= max(ELECTION_MS[0], usual.election_ms_min):
        return usual
    return Timers(max(Knobs().heartbeat_ms, low // 6), low, 2 * low)


def refitted(
    timers: Timers, before: Hardware, after: Hardware, usual: Timers = OWN_TIMERS
) -> Timers:
    """Return the timers on other hardware. Default timeouts become its defaults, and so does a default heartbeat."""
    old = fitting_timers(before, usual)
    new = fitting_timers(after, usual)
    if timers._replace(heartbeat_ms=old.heartbeat_ms) != old:
        return timers
    is_chosen = old.heartbeat_ms != timers.heartbeat_ms < new.election_ms_min
    return new._replace(heartbeat_ms=timers.heartbeat_ms) if is_chosen else new


def names_timeouts(given: Mapping[str, Any]) -> bool:
    """Tell whether settings choose an election timeout."""
    return any(given.get(name) for name in ("election_ms_min", "election_ms_max"))


def timer_warning(timers: Timers, hardware: Hardware) -> str:
    """Say why timers cannot work on emulated machines; "" if they can."""
    vote_ms = round(vote_ns(hardware) / MS)
    if not vote_ms or vote_ms + timers.heartbeat_ms < timers.election_ms_min:
        return ""
    return (
        f"the election timeout of {timers.election_ms_min} ms is too short for this hardware, where a vote takes up to"
        f" {vote_ms} ms: elections may fail or repeat; use --election-ms-min {fitting_timers(hardware).election_ms_min}"
    )


def answer_s(hardware: Hardware) -> float:
    """Return how long emulated machines may need for a write, with the worst leader; 0 without emulation."""
    trips = (hardware.round_trip_ns(hardware.client_region, x) for x in hardware.regions)
    return (max(trips, default=0) + vote_ns(hardware) + _queue_ns(hardware)) / SECOND


def _queue_ns(hardware: Hardware) -> int:
    """Return how long a message may wait at the slowest NIC and disk."""
    rates = (
        x for card in hardware.cards.values() for x in (card.out_bytes_per_s, card.in_bytes_per_s)
    )
    nic_ns = max((transfer_ns(_QUEUE_BYTES, rate) for rate in rates), default=0)
    disk_ns = max((disk.busy_ns(_QUEUE_BYTES) for disk in hardware.disks.values()), default=0)
    return min(nic_ns + disk_ns, SECOND)


def vote_ns(hardware: Hardware) -> int:
    """Return the longest round trip between nodes, with a sync at each end."""
    regions = {*hardware.seats, *hardware.placed.values()}
    trip = max((hardware.round_trip_ns(a, b) for a in regions for b in regions), default=0)
    return trip + 2 * max((x.sync_ns + x.busy_ns(1) for x in hardware.disks.values()), default=0)


def check_timers(timers: Timers) -> None:
    """Raise `UsageError` if the timers contradict each other."""
    if not _is_ordered(timers):
        raise UsageError(
            "timers: expected --heartbeat-ms < --election-ms-min <= --election-ms-max, got"
            f" {', '.join(map(str, timers))}; give only one of them, and the others follow"
        )


def _is_ordered(timers: Timers) -> bool:
    return timers.heartbeat_ms < timers.election_ms_min <= timers.election_ms_max


def _usual_beat(timeout_ms: int) -> int:
    return max(1, min(Knobs().heartbeat_ms, timeout_ms // BEATS))
