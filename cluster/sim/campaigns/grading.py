"""Runs fixed seeds of a user's Raft as one check, for a command that grades it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from time import monotonic

from cluster.check.verdict import Finding, Verdict
from cluster.sim.campaigns.artefacts import guest_directory, keep_original, keep_story
from cluster.sim.campaigns.parallel import Task, run_task
from cluster.sim.campaigns.programs import GuestProfile, can_shrink, checked
from cluster.sim.campaigns.progress import Progress
from cluster.sim.guests.processes import command_for


def grade(
    command: Sequence[str],
    seeds: range,
    out: Path,
    *,
    jobs: int = 1,
    say: Callable[[str], object] = lambda _: None,
) -> Finding:
    """Run consecutive seeds of lin-kv until one fails, and keep its story in `out`.

    Raises `UsageError` if the program does not opt in, and OSError.
    """
    began_s, progress = monotonic(), Progress(len(seeds), say, has_coverage=False)
    profile = checked(GuestProfile(command_for(command), tuple(command)), seeds.start, say)
    task = Task(seeds.start, len(seeds), profile)
    total = run_task(task, jobs, lambda so_far, _: progress.tell(so_far), fail_fast=True)
    reason, lines = f"seeds {seeds.start} to {seeds[-1]} hold", total.warnings
    if total.verdict is Verdict.UNKNOWN:
        reason, *lines = *total.undecided_text.splitlines(), *lines
    elif total.undecided:
        lines += total.undecided_text.splitlines()
    for failure in total.failures:
        reason, *lines = str(failure).splitlines()
        if can_shrink(failure):
            plan = profile.plan(failure.seed)
            keep_original(guest_directory(out, plan), plan, failure, say)
            lines = keep_story(guest_directory(out, plan), profile, plan, failure)
    return Finding("simulator", total.verdict, reason, lines, seconds=monotonic() - began_s)
