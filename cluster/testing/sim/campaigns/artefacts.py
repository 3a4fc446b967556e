"""The files for a failed seed: a small schedule, its trace, and a script that repeats it."""

from collections.abc import Callable
from pathlib import Path

from cluster.common.exits import CommandError, Exit
from cluster.common.files.repro import write_repro
from cluster.testing.chaos.workloads.catalog import short_name
from cluster.testing.sim.campaigns.campaign import SeedFailure, traced
from cluster.testing.sim.campaigns.interrupt import deferred_interrupt
from cluster.testing.sim.campaigns.programs import GuestProfile, can_shrink
from cluster.testing.sim.campaigns.shrink import SECONDS_MAX, Shrunk, operations_of
from cluster.testing.sim.campaigns.shrink_guests import shrink_guest
from cluster.testing.sim.guests.causes import beyond_maelstrom
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.story import LOGS, short_story, whole_story
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.plan_file import encode_plan
from cluster.testing.sim.world.world import World
from node.identity import write_atomically


def described(shrunk: Shrunk[Plan]) -> str:
    """Return the small schedule for a person: the cluster, the faults, and the failure."""
    plan = shrunk.plan
    counts = (
        f"{plan.nodes} nodes, {plan.groups} groups, {plan.clients} clients, seed {plan.seed},"
        f" heartbeat {plan.heartbeat_ms} ms"
    )
    lines = [counts, *(f"  {fault}" for fault in plan.faults)]
    operations = operations_of(plan)
    if operations:
        names = " ".join(f"{client}.{number}" for client, number in operations)
        lines.append(f"  operations (client.number): {names}")
    lines.append(f"fails at {shrunk.failure.at_ns / 1e9:.3f} s: {shrunk.failure.text}")
    if not shrunk.complete:
        lines.append(f"(not minimal: shrinking reached its limit after {shrunk.runs} runs)")
    return "\n".join(lines) + "\n"


def keep_original(
    directory: Path, plan: Plan | GuestPlan, failure: SeedFailure, say: Callable[[str], object]
) -> None:
    """Write a failing plan into `directory`, so that it exists even if the shrinking is interrupted. Raises OSError."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_atomically(directory / "original.json", encode_plan(plan, failure.kind))
    write_atomically(directory / "failure.txt", f"{failure}\n")
    say(f"seed {failure.seed}: shrinking it")


def keep_shrunk(directory: Path, shrunk: Shrunk[Plan]) -> Shrunk[Plan]:
    """Write the small schedule, its trace and its script beside the original. Raises OSError."""
    write_atomically(directory / "schedule.json", encode_plan(shrunk.plan, shrunk.failure.kind))
    write_atomically(directory / "schedule.txt", described(shrunk))
    _, trace = traced(World(shrunk.plan, tracing=True))
    write_atomically(directory / "trace.txt", trace)
    write_repro(
        directory,
        "Runs the schedule beside this script again, with its trace. Exit code 1: it still fails.",
        'cd "$(dirname "$0")" || exit 4\nexec raftdeck sim replay schedule.json',
    )
    return shrunk


def keep_guest(
    out: Path,
    profile: GuestProfile,
    plan: GuestPlan,
    failure: SeedFailure,
    say: Callable[[str], object],
    *,
    seconds: float = SECONDS_MAX,
) -> tuple[list[str], list[str]]:
    """Shrink a program's failure, if that can be done. Return its directory in a list, and its story."""
    if not can_shrink(failure):
        return [], []
    directory = out / f"{short_name(plan.traffic.kind)}-{plan.seed}"
    try:
        with deferred_interrupt():
            keep_original(directory, plan, failure, say)
            return [str(directory)], _keep_story(directory, profile, plan, failure, seconds)
    except OSError as error:
        raise CommandError(Exit.UNFIT, f"{directory}: {error.strerror}; give --out DIR") from None


def _keep_story(
    directory: Path, profile: GuestProfile, plan: GuestPlan, failure: SeedFailure, seconds: float
) -> list[str]:
    """Shrink a program's failure, write its files beside the original, and return its story. Raises OSError."""
    shrunk, run = shrink_guest(profile, plan, failure, seconds)
    schedule = directory / "schedule.json"
    again = profile.options(str(schedule))
    story = [
        *short_story(shrunk.plan, run),
        *beyond_maelstrom(
            shrunk.plan, run, is_minimal=shrunk.complete, has_nemesis=bool(profile.nemesis)
        ),
        f"see the messages:  raftdeck sim watch {again}",
        f"see every event:   raftdeck sim replay --log-stderr {again}",
        *([f"shrink it further: raftdeck sim minimise {again}"] if not shrunk.complete else []),
    ]
    write_atomically(schedule, encode_plan(shrunk.plan, failure.kind))
    write_atomically(directory / "schedule.txt", "\n".join(story) + "\n")
    write_atomically(directory / "trace.txt", "\n".join(whole_story(shrunk.plan, run, LOGS)) + "\n")
    return story
