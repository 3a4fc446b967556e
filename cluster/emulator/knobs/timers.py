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
    """Return the timers after a change. Those that are not `given` adapt to those that are.

    The range of the election timeout keeps its proportion, and the heartbeat stays well below it.
    """
    heartbeat, timeout_min, timeout_max = (
        given.get(name, old) for name, old in before._asdict().items()
    )
    ratio = before.election_ms_max / before.election_ms_min
    if "election_ms_min" not in given:
        if timeout_max < timeout_min:
            timeout_min = max(2, round(timeout_max / ratio))
        if "heartbeat_ms" in given and heartbeat >= timeout_min:
            timeout_min = min(BEATS * heartbeat, given.get("election_ms_max", TIMER_MS_MAX))
    if "election_ms_max" not in given:
        timeout_max = min(round(timeout_min * ratio), TIMER_MS_MAX)
    if "heartbeat_ms" not in given and timeout_min != before.election_ms_min:
        was_default = heartbeat == _usual_beat(before.election_ms_min)
        heartbeat = (
            _usual_beat(timeout_min)
            if was_default
            else min(heartbeat, max(1, timeout_min // BEATS))
        )
    return Timers(heartbeat, timeout_min, timeout_max)


def with_fitting_timers(
    given: Mapping[str, Any], base: NodeSettings | None = None
) -> dict[str, Any]:
    """Return the settings of a new cluster, with all three timers if the given ones need the others to adapt.

    The other timers come from `base`, or else from the defaults.
    """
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
    steps = -(-needed_ns // (_STEP_MS * MS))  # rounded up
    timeout_ms = steps * _STEP_MS
    if timeout_ms <= max(ELECTION_MS[0], usual.election_ms_min):
        return usual
    return Timers(max(Knobs().heartbeat_ms, timeout_ms // 6), timeout_ms, 2 * timeout_ms)


def refitted(
    timers: Timers, before: Hardware, after: Hardware, usual: Timers = OWN_TIMERS
) -> Timers:
    """Return the timers after a change of hardware.

    Timeouts that a user has chosen stay, with their heartbeat. Default ones become the new
    hardware's defaults, and a chosen heartbeat stays if it is below them.
    """
    old_default = fitting_timers(before, usual)
    new_default = fitting_timers(after, usual)
    has_default_timeouts = timers._replace(heartbeat_ms=old_default.heartbeat_ms) == old_default
    if not has_default_timeouts:
        return timers
    has_chosen_heartbeat = timers.heartbeat_ms != old_default.heartbeat_ms
    if has_chosen_heartbeat and timers.heartbeat_ms < new_default.election_ms_min:
        return new_default._replace(heartbeat_ms=timers.heartbeat_ms)
    return new_default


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
    trips = (hardware.round_trip_ns(hardware.client_region, region) for region in hardware.regions)
    return (max(trips, default=0) + vote_ns(hardware) + _queue_ns(hardware)) / SECOND


def _queue_ns(hardware: Hardware) -> int:
    """Return how long a message may wait at the slowest NIC and disk."""
    rates = (
        rate
        for nic in hardware.cards.values()
        for rate in (nic.out_bytes_per_s, nic.in_bytes_per_s)
    )
    nic_ns = max((transfer_ns(_QUEUE_BYTES, rate) for rate in rates), default=0)
    disk_ns = max((disk.busy_ns(_QUEUE_BYTES) for disk in hardware.disks.values()), default=0)
    return min(nic_ns + disk_ns, SECOND)


def vote_ns(hardware: Hardware) -> int:
    """Return the longest round trip between nodes, with a sync at each end."""
    regions = {*hardware.seats, *hardware.placed.values()}
    trip = max(
        (hardware.round_trip_ns(start, end) for start in regions for end in regions), default=0
    )
    return trip + 2 * max(
        (disk.sync_ns + disk.busy_ns(1) for disk in hardware.disks.values()), default=0
    )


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
    """Return the default heartbeat in ms for a shortest election timeout."""
    return max(1, min(Knobs().heartbeat_ms, timeout_ms // BEATS))
