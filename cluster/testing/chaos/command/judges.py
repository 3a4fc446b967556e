"""The checks of a command: it succeeded, it connected, and the faults struck while it ran. Pure."""

import signal
from collections import Counter
from collections.abc import Sequence
from typing import Final

from cluster.emulator.status.faults import FaultTruth, without_duration
from cluster.testing.chaos.command.orders import Ending
from cluster.testing.chaos.evidence.exposure import label_of
from cluster.testing.chaos.evidence.record import CommandRecord, Evidence
from cluster.testing.chaos.scenario.script import Step
from cluster.testing.check.finding import Finding, Topic, Verdict

COMMAND: Final = "the command"
CONNECTED: Final = "connected"
UNDER_FAULTS: Final = "under faults"
_LAST_LINES: Final = 20


def describe(ending: Ending) -> str:
    """Return the rest of a sentence that begins with "the command"."""
    if ending.problem or ending.code is None:
        return ending.problem
    if ending.code < 0:
        return f"was ended by signal {-ending.code} ({signal.strsignal(-ending.code)})"
    return f"exited with {ending.code}"


def judge_ending(ending: Ending, record: CommandRecord) -> Finding:
    """Fail unless the command has exited with 0 in time. A failure has the last lines of the output."""
    reason = f"it {describe(ending)}"
    if ending.code == 0 and not ending.problem:
        return Finding(COMMAND, Verdict.PASS, reason, topic=Topic.COMMAND)
    lines = [line for _, line in record.output[-_LAST_LINES:]]
    return Finding(COMMAND, Verdict.FAIL, reason, lines, topic=Topic.COMMAND)


def judge_connection(record: CommandRecord, variables: Sequence[str]) -> Finding:
    """A command that never connected has not been tested."""
    if record.connected_s is not None:
        return Finding(CONNECTED, Verdict.PASS, f"it first connected at {record.connected_s:.1f} s")
    reason = f"the command never connected; it finds the addresses in {' and '.join(variables)}"
    return Finding(CONNECTED, Verdict.UNKNOWN, reason)


def judge_faults(
    evidence: Evidence, faults: Sequence[FaultTruth], missed: Sequence[Step]
) -> Finding:
    """Judge the faults, as they were at the end of a command that has connected."""
    record, scenario = evidence.client, evidence.scenario
    assert record is not None
    assert record.connected_s is not None
    struck = [x for x in faults if x.strikes and evidence.at(x.began_unix_ms) < record.ended_s]
    idle = [x for x in faults if x not in struck and x.number not in evidence.optional]
    is_random = scenario.nemesis.faults or scenario.mix or any(x.optional for x in scenario.step)
    needed = [x for x in struck if x.number in evidence.optional or not scenario.nemesis.faults]
    worked_s = record.ended_s - record.connected_s
    if missed and worked_s > missed[-1].at:
        problem = f"before `{missed[0].do}`, which earlier steps had delayed; let it work longer"
    elif missed:
        problem = (
            f"before `{missed[0].do}`; let it work for more than {missed[-1].at:g} s,"
            " or shorten the scenario with --seconds"
        )
    elif idle:
        problem = f"before `{without_duration(idle[0].text)}` had an effect"
    elif is_random and not needed:
        problem = "before a random fault took effect; let it work longer"
    else:
        counts = Counter(label_of(fault) for fault in struck)
        met = ", ".join(f"{command} ({count})" for command, count in counts.items())
        return Finding(UNDER_FAULTS, Verdict.PASS, f"the command ran under {met or 'no fault'}")
    ended = f"the command ended {worked_s:.1f} s after it connected"
    return Finding(UNDER_FAULTS, Verdict.UNKNOWN, f"{ended}, {problem}")
