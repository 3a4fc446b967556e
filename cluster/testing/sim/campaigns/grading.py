"""The whole campaign of a user's program, and its result as one check for a command that grades it."""

from collections.abc import Callable, Sequence
from pathlib import Path
from time import monotonic

from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.sim.campaigns.artefacts import keep_guest
from cluster.testing.sim.campaigns.campaign import Campaign
from cluster.testing.sim.campaigns.parallel import Task, run_task
from cluster.testing.sim.campaigns.programs import GuestProfile, checked
from cluster.testing.sim.campaigns.progress import Progress
from cluster.testing.sim.guests.choice import adapted
from cluster.testing.sim.guests.processes import command_for


def examine(
    profile: GuestProfile,
    seeds: range,
    run: Callable[[Task], Campaign],
    out: Path | None,
    say: Callable[[str], object],
) -> tuple[Campaign, list[str], list[str]]:
    """Check a program, `run` its seeds, and keep the first failure in `out`, if that is given.

    Return the campaign, and the results of `keep_guest`. Raises `CommandError`.
    """
    profile.plan(seeds.start)  # wrong options are refused before anything is announced
    say("checking that the program is deterministic")
    profile = checked(profile, seeds.start, say)
    total = run(Task(seeds.start, seeds.stop - seeds.start, profile))
    if out is None or not total.failures:
        return total, [], []
    failure = total.failures[0]
    return total, *keep_guest(out, profile, profile.plan(failure.seed), failure, say)


def grade(
    command: Sequence[str],
    seeds: range,
    out: Path,
    *,
    jobs: int = 1,
    say: Callable[[str], object] = lambda _: None,
) -> Finding:
    """Run consecutive seeds of lin-kv until one fails, and keep its story in `out`.

    Raises `UsageError` if the program cannot run on virtual time, and OSError.
    """
    began_s, progress = monotonic(), Progress(len(seeds), say, has_coverage=False)

    def run(task: Task) -> Campaign:
        return run_task(task, jobs, lambda so_far, _: progress.tell(so_far), fail_fast=True)

    profile = GuestProfile(adapted(command_for(command), say), tuple(command))
    total, _, story = examine(profile, seeds, run, out, say)
    reason, lines = (
        f"seeds {seeds.start} to {seeds[-1]} passed",
        total.warnings + total.exercised.notes,
    )
    if total.verdict is Verdict.UNKNOWN:
        reason, *lines = *total.undecided_text.splitlines(), *lines
    elif total.undecided:
        lines += total.undecided_text.splitlines()
    if total.verdict is Verdict.PASS:
        lines += total.exercised.lines()
    if total.failures:
        reason, *lines = str(total.failures[0]).splitlines()
    return Finding(
        "simulator", total.verdict, reason, story or lines, seconds=monotonic() - began_s
    )
