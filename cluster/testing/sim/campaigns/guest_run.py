"""Runs one seed or schedule with a user's program: to replay it, to debug it, or to shrink its failure."""

from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.external.maelstrom.wire import guest_numbers
from cluster.testing.check.finding import Verdict
from cluster.testing.sim.campaigns.campaign import SeedFailure
from cluster.testing.sim.campaigns.programs import GuestProfile, confirmed
from cluster.testing.sim.guests.outcome import GuestOutcome
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.story import ending
from cluster.testing.sim.guests.world import run_guest

_MINIMISE_S: Final = 300.0

type Say = Callable[[str], None]


class Minimised(NamedTuple):
    """The original run of a plan, the paths of its shrunk failure, and the lines that explain that failure."""

    run: GuestOutcome
    kept: list[str]
    story: list[str]


def run_once(profile: GuestProfile, plan: GuestPlan, say: Say) -> GuestOutcome:
    """Run a plan in fresh processes. A failure is confirmed by a second run."""
    run = profile.run_fresh(plan)
    if run.failure:
        run = confirmed(profile, plan, run)
    ineffective = [name for name in profile.nemesis or () if name not in run.exercised.effects]
    if ineffective and not run.failure:
        run.warnings.append(f"--nemesis {','.join(ineffective)} had no effect in this seed")
    for warning in run.warnings:
        say(f"warning: {warning}")
    for text in run.exercised.notes:
        say(text)
    return run


def run_debugged(
    profile: GuestProfile, plan: GuestPlan, attach: str | None, say: Say
) -> GuestOutcome:
    """Run a plan once, without time limits. The node `attach` waits for a debugger. Raises `UsageError`."""
    from cluster.testing.sim.guests.debugger import DebuggedProcesses

    numbers = guest_numbers(plan.nodes)
    if attach is not None and attach not in numbers:
        raise UsageError(f"--attach {attach}: give one of this run's nodes: {', '.join(numbers)}")
    attached_node = None if attach is None else numbers[attach]
    with DebuggedProcesses(profile.command, attached_node) as processes:
        run = run_guest(plan, processes, journal=True)
    for text in run.exercised.notes:
        say(text)
    return run


def minimise_failure(profile: GuestProfile, plan: GuestPlan, out: Path, say: Say) -> Minimised:
    """Run a plan. If it fails, shrink it for up to five minutes, and keep the result in `out`."""
    from cluster.testing.sim.campaigns.artefacts import keep_guest

    run = run_once(profile, plan, say)
    outcome = profile.result(plan.seed, run)
    kept: list[str] = []
    story: list[str] = []
    if isinstance(outcome, SeedFailure):
        kept, story = keep_guest(out, profile, plan, outcome, say, seconds=_MINIMISE_S)
    return Minimised(run, kept, story or [ending(run), "there is nothing to shrink"])


def verdict_of(run: GuestOutcome) -> Verdict:
    """Return the verdict of one run."""
    if run.failure:
        return Verdict.FAIL
    return Verdict.UNKNOWN if run.unknown else Verdict.PASS
