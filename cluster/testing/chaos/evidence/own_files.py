"""What disk faults on the own files of a server or program mean for a verdict. Pure.

The rule is never to accuse a right program. It may end when its disk fails or its files are damaged, and after a
power cut that is in doubt, nothing that it did is held against it.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from cluster.emulator.faults.fault import DATA_OUTSIDE, SWITCH_ENDED
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth, without_duration
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.scenario.stored_commands import printed_fault
from cluster.testing.check.finding import Finding, Topic, Verdict
from node.exits import PROGRAM_ENDS, NodeExit

POWER_CUTS: Final = "power cuts"
DECLARED_FAULTS: Final = "declared faults"
_AFTER_STEP: Final = (
    "Try the fault by hand, with raftdeck up and raftdeck node fault. If another fault was in the way of a command,"
    " give that step retry = true, and a timeout_s that outlasts the other fault."
)
_MISSED_ADVICE: Final = "Test these files with raftdeck crash-test, or kill the nodes instead."
_OF_ERRORS: Final = ("disk-fail", "disk-full", "disk-short", "disk-at")
_REASONS_MAX: Final = 5
"""A reason names a file, so a long run could have hundreds."""
_GRACE_MS: Final = 3_000
"""A program may need this long to end after its disk has returned an error."""


def may_end_program(fault: FaultTruth, crash: Event) -> bool:
    """Tell whether a fault that struck this node before lets a right program end."""
    if crash.exit_number not in PROGRAM_ENDS:
        return False
    after_ms = crash.unix_ms - (fault.ended_unix_ms or crash.unix_ms)
    if fault.action in _OF_ERRORS:
        return after_ms <= (0 if _only_crashes(fault) else _GRACE_MS)
    return _leaves_damage(fault) or (fault.is_repairable and after_ms <= 0)


def _only_crashes(fault: FaultTruth) -> bool:
    """Such a fault returns no error to the program, so it does not excuse a restart that fails."""
    effect = fault.action == "disk-at" and printed_fault(fault.text).options["effect"]
    return effect in ("kill", "powercut")


def _leaves_damage(fault: FaultTruth) -> bool:
    stays = fault.unnoticed or fault.action == "disk-flip"
    return fault.action == "disk-lie" or (fault.is_repairable and stays)


def without_accusations(
    evidence: Evidence, findings: Sequence[Finding], unexplained: Sequence[Event]
) -> Iterator[Finding]:
    """Return the findings, with every failure as unknown that raftdeck's own doubt or damage can explain.

    `unexplained` are the crashes that no fault accounts for.
    """
    doubted = next((fault for fault in evidence.faults.values() if fault.doubt), None)
    is_declared = doubted is not None and doubted.action == DECLARED
    if doubted is not None:
        reason = f"`{without_duration(doubted.text)}` proves nothing: {doubted.doubt}"
        name, advice = (DECLARED_FAULTS, _AFTER_STEP) if is_declared else (POWER_CUTS, "")
        yield Finding(name, Verdict.UNKNOWN, reason, advice=advice)
    refused = next((x for x in unexplained if x.exit_number == NodeExit.CALL_REFUSED), None)
    if refused is not None:
        yield Finding(POWER_CUTS, Verdict.UNKNOWN, refused.text)
    if is_cut_off := any(event.kind == SWITCH_ENDED for event in evidence.events):
        yield Finding("network", Verdict.UNKNOWN, "raftdeck's packet switch ended during the run")
    yield from unreached(evidence)
    broken = next(_ended_by_damage(evidence), None)
    why = ""
    if doubted is not None:
        why = "a declared fault has failed" if is_declared else "a power cut is in doubt"
    elif is_cut_off or refused is not None:
        why = "the packet switch ended" if is_cut_off else "raftdeck may have ended the program"
    damage = broken and f"a node may refuse the files that `{without_duration(broken.text)}` left"
    for one in findings:
        doubt = why or (damage if one.topic is Topic.RECOVERY else "")
        yield one.doubted(f"not checked, because {doubt}") if doubt else one


def unreached(evidence: Evidence) -> list[Finding]:
    """Return why the power cuts prove nothing, if a node that lost its power has data that they cannot reach."""
    cuts = [cut for fault in evidence.faults.values() for cut in fault.own_files]
    cut = {one.node for one in cuts}
    texts = [x.text for x in evidence.events if x.kind == DATA_OUTSIDE and x.node in cut]
    advice = evidence.scenario.kind.words.data_advice if texts else _MISSED_ADVICE
    for reason in list(dict.fromkeys(x for one in cuts for x in one.missed))[:_REASONS_MAX]:
        nodes = evidence.names.join(sorted({one.node for one in cuts if reason in one.missed}))
        texts.append(f"on {nodes}, {reason}")
    if not texts:
        return []
    reason = f"they missed the data: {texts[0]}"
    return [Finding(POWER_CUTS, Verdict.UNKNOWN, reason, texts[1:], advice=advice)]


def _ended_by_damage(evidence: Evidence) -> Iterator[FaultTruth]:
    crashes = [event for event in evidence.events if event.kind == "crashed"]
    for fault in filter(_leaves_damage, evidence.faults.values()):
        later = (x for x in crashes if x.node in fault.nodes and x.unix_ms >= fault.began_unix_ms)
        if fault.strikes and any(may_end_program(fault, crash) for crash in later):
            yield fault


def cut_warnings(evidence: Evidence) -> Iterator[str]:
    """Name the nodes that had stored nothing, so that a pass says nothing about syncs."""
    cuts = [cut for fault in evidence.faults.values() for cut in fault.own_files]
    unused = {x.node for x in cuts} - {x.node for x in cuts if not x.is_unused}
    if unused and not unreached(evidence):
        yield (
            f"warning: the power cuts of {evidence.names.join(sorted(unused))} could lose nothing, because nothing"
            f" was written to {evidence.scenario.kind.words.storage}; files in other places never lose power"
        )
