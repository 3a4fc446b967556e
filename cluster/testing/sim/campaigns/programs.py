"""Runs the seeds of a user's program, and confirms each failure in fresh processes."""

import os
import shlex
import socket
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import zip_longest
from typing import Any, Final

import msgspec

from cluster.common.exits import UsageError
from cluster.common.names import NodeNames
from cluster.external.maelstrom.journal import Step
from cluster.external.maelstrom.program import Command
from cluster.external.maelstrom.wire import quoted
from cluster.testing.sim.campaigns.campaign import Campaign, SeedFailure
from cluster.testing.sim.campaigns.judges import WorldResult
from cluster.testing.sim.guests.node import PAST_WAKE
from cluster.testing.sim.guests.outcome import GuestOutcome
from cluster.testing.sim.guests.plan import GuestPlan, draw_guest_plan, with_majority
from cluster.testing.sim.guests.processes import Processes
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.world.schedule import FaultKind

NOT_DETERMINISTIC: Final = "not deterministic"
_CAUSES: Final = (
    "The usual causes: the real clock instead of `now`; random numbers or UUIDs that do not come from `seed`;"
    " the order of a set or a hash map; threads; output after `done`; a file outside $RAFTDECK_NODE_DIR."
)
_ONE_OF_THREE: Final = f"the program is {NOT_DETERMINISTIC}: one run of three differed.\n{_CAUSES}"
_LEAK: Final = (
    "a seed gave a different result in fresh processes, and raftdeck uses that result; a program"
    " that offers reset must clear all its state at each init"
)
_SPARED: Final = (
    "kills and power cuts were left out while the program had stored nothing; --nemesis forces them"
)
_LEFT_OVER: Final = (
    "a seed fails only if it starts with {} from your directory, which the program changes;"
    " if that is the state of an earlier run, remove it"
)
_SURVIVES: Final = (
    "{} changed in your directory during the runs; if the program keeps its state there, each run finds"
    " that of the last one, so use a relative path or $RAFTDECK_NODE_DIR"
)
_SLOW_START: Final = "a process took too long to start, so its seed ran again"
_CONTEXT_BYTES: Final = 70


@dataclass(frozen=True, slots=True)
class GuestProfile:
    """A program, and what the user has fixed of its plans. A seed draws the rest."""

    command: Command
    words: tuple[str, ...]
    """The program and its arguments, as the user wrote them."""
    workload: str = "lin-kv"
    traffic: Mapping[str, Any] = field(default_factory=dict)
    """Fields of `Traffic`."""
    nodes: int | None = None
    nemesis: tuple[str, ...] | None = None
    flags: tuple[str, ...] = ()
    """The options that stand for the four fields above, and for the last three."""
    reuse: bool = True
    """Whether the program's offer to reset itself is taken."""
    fail_fast: bool = True
    clock_drift: int = 0
    """In percent."""
    majority: bool = False
    """See `GuestPlan.demands_majority`."""
    ordered_links: bool = False

    def plan(self, seed: int) -> GuestPlan:
        """Draw the plan of a seed. Raises `UsageError`."""
        draw = partial(
            draw_guest_plan,
            nodes=self.nodes,
            nemesis=self.nemesis,
            clock_drift=self.clock_drift,
            ordered_links=self.ordered_links,
        )
        plan = draw(seed, self.workload)
        if self.traffic:
            plan = draw(seed, msgspec.structs.replace(plan.traffic, **self.traffic))
        return with_majority(plan, self.nemesis) if self.majority else plan

    def options(self, *first: str) -> str:
        """Return the end of a command line that names the program."""
        name, *arguments = self.words
        return shlex.join([*first, "--bin", name, *(["--"] if arguments else []), *arguments])

    def run_fresh(self, plan: GuestPlan) -> GuestOutcome:
        """Run a plan with a journal, and with a new process for each life of a node."""
        with Processes(self.command, reuse=False) as processes:
            return run_guest(plan, processes, journal=True)

    def result(self, seed: int, run: GuestOutcome) -> WorldResult | SeedFailure:
        """Return a run as a campaign counts it."""
        if (failure := run.failure) is not None:
            option = f" {self.options(*self.flags)}"
            return SeedFailure(seed, failure.kind, str(failure), failure.at_ns, option)
        return WorldResult(
            run.operations,
            run.acked,
            run.indefinite,
            len(run.struck),
            run.steps,
            run.steps,
            run.elections,
            virtual_ns=run.virtual_ns,
        )


def checked(profile: GuestProfile, seed: int, say: Callable[[str], object]) -> GuestProfile:
    """Warn if a seed does not repeat. Raises `UsageError`.

    If the program's reset is the cause, do without it, because memory that survives a kill hides bugs.
    """
    plan = profile.plan(seed)
    with Processes(profile.command) as processes:
        first = run_guest(replace(plan, seed=seed + 1), processes)
        if PAST_WAKE in first.warnings:  # the end of such a campaign is far away
            say(f"warning: {PAST_WAKE}")
        is_cut_short = first.failure is not None and first.failure.kind in ("hang", "protocol")
        if is_cut_short or first.exercised.adapter_errors:
            return profile
        reused = run_guest(plan, processes)
    fresh = profile.run_fresh(plan)
    if fresh.digest == reused.digest or fresh.has_slow_start or reused.has_slow_start:
        return profile
    if (parted := parting(plan, fresh, profile.run_fresh(plan))) or not reused.resets:
        say(f"warning: {parted or _ONE_OF_THREE}")
        return profile
    say(
        "warning: the program offers reset, but behaves differently after a second init than in a"
        " new process; look for global or static variables that init does not set again. Each"
        " start of a node gets a new process instead, which is slower"
    )
    return replace(profile, reuse=False)


def run_seeds(profile: GuestProfile, seeds: Iterable[int]) -> Campaign:
    """Run seeds on one set of processes. Their CPU time counts too."""
    for path in (profile.command.arguments[0], profile.command.directory):
        if not os.path.exists(path):
            raise UsageError(f"{socket.gethostname()} has no {path}; copy it to every host")
    campaign, began_s = Campaign(), sum(os.times()[:4])
    campaign.exercised.effects = dict.fromkeys(profile.nemesis or (), 0)
    is_probed = False
    with Processes(profile.command, reuse=profile.reuse) as processes:
        for seed in seeds:
            plan = profile.plan(seed)
            run = run_guest(plan, processes)
            if run.spared and run.has_other_files and plan.cuts_files and not is_probed:
                probe = _with_forced_cuts(profile, plan)
                is_probed = any(fault.kind is FaultKind.POWER for fault in probe.struck)
                run.untested = run.untested or probe.untested
                run.unknown = run.unknown or run.untested
            if run.failure is not None:
                run = confirmed(profile, plan, run)
                if names := processes.mirror.changed_originals():
                    campaign.warn([_SURVIVES.format(", ".join(names))])
            campaign.add(profile.result(seed, run))
            campaign.exercised.merge(run.exercised)
            campaign.warn([*run.warnings, *([_SPARED] if run.spared and not run.failure else [])])
            if run.unknown and not run.failure:
                campaign.undecided += 1
                again = profile.options(str(seed), *profile.flags)
                campaign.why_undecided = f"{run.unknown}\n  raftdeck sim replay {again}"
                if run.untested:  # its reason names the remedy, and needs no replay
                    campaign.why_untested = run.untested
            if (campaign.failures or run.exercised.adapter_errors) and profile.fail_fast:
                break
    campaign.cpu_s = sum(os.times()[:4]) - began_s
    return campaign


def _with_forced_cuts(profile: GuestProfile, plan: GuestPlan) -> GuestOutcome:
    """Restart a program that seems to store nothing, only to see whether it reads its other files back."""
    with Processes(profile.command, reuse=profile.reuse) as processes:
        processes.is_watching = True
        return run_guest(replace(plan, kills="always"), processes)


def confirmed(profile: GuestProfile, plan: GuestPlan, run: GuestOutcome) -> GuestOutcome:
    """Run a failed plan again in fresh processes, and return the run that counts."""
    return _unless_left_over(profile, plan, _repeated(profile, plan, run))


def _repeated(profile: GuestProfile, plan: GuestPlan, run: GuestOutcome) -> GuestOutcome:
    assert run.failure is not None
    second = profile.run_fresh(plan)
    if second.digest == run.digest:
        return second
    third = profile.run_fresh(plan)
    started = [each for each in (run, second, third) if not each.has_slow_start]
    if len(started) < 2:
        return second if second.has_slow_start else third
    if len({each.digest for each in started}) == 1:
        return replace(started[-1], warnings=[*started[-1].warnings, _SLOW_START])
    parted = parting(plan, second, third)
    if not parted and run.resets:
        return replace(second, warnings=[*second.warnings, _LEAK])
    text = f"{run.failure}\nThis cannot be repeated, because {parted or _ONE_OF_THREE}"
    return replace(run, failure=run.failure.retold(NOT_DETERMINISTIC, text))


def _unless_left_over(profile: GuestProfile, plan: GuestPlan, run: GuestOutcome) -> GuestOutcome:
    """Withdraw a failure that vanishes without the user's files that the program has changed."""
    if run.failure is None or not (changed := run.changed_copies):
        return run
    with Processes(profile.command, without=changed) as processes:
        clean = run_guest(plan, processes)
    if clean.failure is not None:
        return run
    return replace(run, failure=None, unknown=_LEFT_OVER.format(", ".join(changed)))


def parting(plan: GuestPlan, first: GuestOutcome, second: GuestOutcome) -> str:
    """Say where two runs of one plan part; empty if they do not."""
    steps = ([each for each in run.journal if isinstance(each, Step)] for run in (first, second))
    for one, other in zip(*steps, strict=False):
        for lines in zip_longest(one.output.splitlines(), other.output.splitlines(), fillvalue=b""):
            if lines[0] == lines[1]:
                continue
            same = next(at for at, (a, b) in enumerate(zip_longest(*lines)) if a != b)
            start = max(0, same - _CONTEXT_BYTES)
            shown = [("…" if start else "") + quoted(line[start:]) for line in lines]
            cause = f"{one.cause.kind} from {one.cause.src}" if one.cause else "a tick"
            return (
                f"the program is {NOT_DETERMINISTIC}. Two runs of seed {plan.seed} diverge at"
                f" {one.at_ns / 1000000000.0:.3f} s, when {NodeNames(plan.nodes)(one.node)} gets"
                f" {cause}:\n"
                f"  one run writes    {shown[0]}\n"
                f"  the other writes  {shown[1]}\n"
                f"{_CAUSES}"
            )
    return ""


def can_shrink(failure: SeedFailure) -> bool:
    """Tell whether more runs are worth their time. Each run of a hang waits for the whole timeout."""
    return failure.at_ns > 0 and failure.kind not in (NOT_DETERMINISTIC, "hang")
