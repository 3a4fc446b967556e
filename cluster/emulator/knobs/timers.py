"""Keeps Raft's three timers consistent: the heartbeat, and the shortest and the longest election timeout.

The timers that a user has not given adapt to the given ones. Default timers also grow with slow emulated hardware
(disks, NICs and distances between regions), so that elections still succeed.
"""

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
"""A timeout for emulated hardware is rounded up to a multiple of this."""
OWN_TIMERS: Final = NodeSettings().timers
"""raftdeck's own defaults, as opposed to etcd's."""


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
        # Lower the minimum if the given maximum is below it. 2 ms leaves room for a heartbeat of 1 ms.
        if timeout_max < timeout_min:
            timeout_min = max(2, round(timeout_max / ratio))
        # Raise the minimum above a given heartbeat, but not beyond the maximum.
        if "heartbeat_ms" in given and heartbeat >= timeout_min:
            timeout_min = min(BEATS * heartbeat, given.get("election_ms_max", TIMER_MS_MAX))
    if "election_ms_max" not in given:
        timeout_max = min(round(timeout_min * ratio), TIMER_MS_MAX)
    if "heartbeat_ms" not in given and timeout_min != before.election_ms_min:
        # A default heartbeat becomes the default for the new timeout. A chosen one only shrinks, if it must.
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
    """Return the `given` settings of a new cluster, with the other timers adapted if they would conflict.

    Timers that are not given start from `base`, or else from the defaults.
    """
    before = timers_of(base or NodeSettings())
    wanted = Timers(*(given.get(name, old) for name, old in before._asdict().items()))
    is_valid = all(type(ms) is int and 0 < ms <= TIMER_MS_MAX for ms in wanted)
    # An invalid value passes unchanged, so that `ClusterSpec` reports it.
    if not is_valid or _is_ordered(wanted):
        return dict(given)
    return {**given, **following(before, given)._asdict()}


def usual_timers(settings: NodeSettings, *, slow: bool = False) -> Timers:
    """Return the default timers of a cluster with these settings, if it had no emulated hardware.

    A cluster that serves etcd's API has etcd's defaults, except in slow motion (`slow`), which starts from raftdeck's
    own. The result is not yet stretched by slow motion.
    """
    plain = NodeSettings(**settings.shared_settings())  # without the fields of a subclass
    return replace(plain, slow=slow, **OWN_TIMERS._asdict()).timers_at(slow=False)


def fitting_timers(hardware: Hardware, usual: Timers = OWN_TIMERS) -> Timers:
    """Return the default timers for emulated machines: the `usual` ones, unless the machines need longer ones."""
    needed_ns = _VOTES * (vote_ns(hardware) + _queue_ns(hardware))
    steps = -(-needed_ns // (_STEP_MS * MS))  # rounded up
    timeout_ms = steps * _STEP_MS
    if timeout_ms <= max(ELECTION_MS[0], usual.election_ms_min):
        return usual
    # The heartbeat is a sixth of the timeout, but no faster than the default. The range is 1:2, as by default.
    return Timers(max(Knobs().heartbeat_ms, timeout_ms // 6), timeout_ms, 2 * timeout_ms)


def refitted(
    timers: Timers, before: Hardware, after: Hardware, usual: Timers = OWN_TIMERS
) -> Timers:
    """Return the timers after the hardware changes from `before` to `after`.

    If the user has chosen the election timeouts, nothing changes. Otherwise they become the defaults of the new
    hardware. A heartbeat that the user has chosen then stays, if it is below the new timeouts.
    """
    old_default = fitting_timers(before, usual)
    new_default = fitting_timers(after, usual)
    # Compare only the two timeouts, and ignore the heartbeat.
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
    """Return a warning if the election timeout is too short for a vote on this emulated hardware; otherwise ""."""
    vote_ms = round(vote_ns(hardware) / MS)
    if not vote_ms or vote_ms + timers.heartbeat_ms < timers.election_ms_min:
        return ""
    return (
        f"the election timeout of {timers.election_ms_min} ms is too short for this hardware, where a vote takes up to"
        f" {vote_ms} ms: elections may fail or repeat; use --election-ms-min {fitting_timers(hardware).election_ms_min}"
    )


def answer_s(hardware: Hardware) -> float:
    """Estimate the longest time in seconds that emulated hardware adds to a write; 0 without emulation.

    It adds the client's round trip to the farthest region, replication, which takes as long as a vote, and queueing.
    """
    trips = (hardware.round_trip_ns(hardware.client_region, region) for region in hardware.regions)
    return (max(trips, default=0) + vote_ns(hardware) + _queue_ns(hardware)) / SECOND


def _queue_ns(hardware: Hardware) -> int:
    """Return how long a message may wait behind other traffic at the slowest NIC and the slowest disk; at most 1 s."""
    rates = (
        rate
        for nic in hardware.cards.values()
        for rate in (nic.out_bytes_per_s, nic.in_bytes_per_s)
    )
    nic_ns = max((transfer_ns(_QUEUE_BYTES, rate) for rate in rates), default=0)
    disk_ns = max((disk.busy_ns(_QUEUE_BYTES) for disk in hardware.disks.values()), default=0)
    return min(nic_ns + disk_ns, SECOND)


def vote_ns(hardware: Hardware) -> int:
    """Return how long a vote may take: the longest round trip between nodes, plus a write and a sync at each end."""
    regions = {*hardware.seats, *hardware.placed.values()}  # only the regions that have nodes
    round_trip_ns = max(
        (hardware.round_trip_ns(start, end) for start in regions for end in regions), default=0
    )
    return round_trip_ns + 2 * max(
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
    """Return the default heartbeat in ms, shortened if necessary so that `BEATS` of them fit into this timeout."""
    return max(1, min(Knobs().heartbeat_ms, timeout_ms // BEATS))
