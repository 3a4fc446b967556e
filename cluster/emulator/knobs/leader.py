"""The knob `leader_region`: which nodes it names. The leaders move themselves (`node.policy.preference`)."""

from collections.abc import Collection

from cluster.common.exits import UsageError
from cluster.common.names import NUMBERED
from cluster.common.text.suggestions import choices
from cluster.emulator.knobs.hardware import hardware_of
from cluster.emulator.status.knobs import Knobs


def leader_nodes(knobs: Knobs, voters: Collection[int]) -> tuple[int, ...]:
    """Return the voters that `leader_region` prefers as leaders: those in that region, or the one with that name.

    The result is empty if the knob is not set, or if all such voters have left.
    """
    if not (place := knobs.leader_region):
        return ()
    hardware = hardware_of(knobs)
    return tuple(
        node for node in sorted(voters) if place in (hardware.region(node), NUMBERED(node))
    )


def check_leader_region(knobs: Knobs, voters: Collection[int]) -> None:
    """Raise `UsageError` if `leader_region` is set, and is neither a voter's name nor a voter's region."""
    if (place := knobs.leader_region) and not leader_nodes(knobs, voters):
        known = [*hardware_of(knobs).by_region(voters), *map(NUMBERED, sorted(voters)), "none"]
        raise UsageError(f"leader region: {place!r} names no voter{choices(place, known)}")
