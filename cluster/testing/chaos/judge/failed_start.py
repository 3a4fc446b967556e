"""Explains a node that does not come back after a power cut, by the files that the cut has changed. Pure."""

import math
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.blame import listed, struck_s
from cluster.testing.check.finding import Finding, Topic, Verdict

_SHOWN_MAX: Final = 5
_NAME_MIN: Final = 5
"""A shorter name, such as "log", occurs in any output."""
_NOT_STARTED: Final = ("down", "starting", "frozen", "stale", "dim")
_ADVICE: Final = "Write a file that the start needs under another name, sync it, rename it, and sync its directory."


def with_lost_files(
    evidence: Evidence, findings: Sequence[Finding], crashes: Sequence[Event]
) -> list[Finding]:
    """Give the failed recovery, or else the crash, its cause. `crashes` are those that no fault excuses."""
    failed = [x for x in findings if x.verdict is Verdict.FAIL and not x.hint]
    failed = [x for topic in (Topic.RECOVERY, Topic.CRASH) for x in failed if x.topic is topic]
    if not failed or not evidence.samples:
        return list(findings)
    # While one node crashes, the others may only be waiting for it.
    ends = [(x.node, evidence.at(x.unix_ms)) for x in crashes if x.node is not None]
    for node, end_s in ends or [(node, math.inf) for node in evidence.samples[-1].states]:
        if cuts := list(_cuts_since_ready(evidence, node, end_s)):
            cause = _cause(evidence, node, cuts, "\n".join(x.reason for x in failed))
            told = failed[0].changed(cause=cause, advice=_ADVICE)
            return [told if x is failed[0] else x for x in findings]
    return list(findings)


def _cuts_since_ready(evidence: Evidence, node: int, end_s: float) -> Iterator[FaultTruth]:
    """A node that has worked with what a cut left is no evidence against that cut."""
    faults = [x for x in evidence.faults.values() if node in x.nodes]
    if any(x.strikes and (x.action == "disk-lie" or x.is_repairable) for x in faults):
        return  # the node may have made every sync
    # For a server, "warn" means that it is not ready. A program only lacks a leader.
    unready = _NOT_STARTED if evidence.command else (*_NOT_STARTED, "warn")
    ready_s = [x.at_s for x in evidence.samples if x.states.get(node, "down") not in unready]
    last_s = max((at_s for at_s in ready_s if at_s < end_s), default=-math.inf)
    for fault in faults:
        if _files(fault, node) and last_s <= struck_s(evidence, fault) <= end_s:
            yield fault


def _files(fault: FaultTruth, node: int) -> list[tuple[str, str]]:
    return [file for cut in fault.own_files if cut.node == node for file in cut.lost_files]


def _cause(evidence: Evidence, node: int, cuts: Sequence[FaultTruth], output: str) -> str:
    files = dict(file for fault in cuts for file in _files(fault, node))
    words = {path: _mention(path, files, output) for path in files}
    lines = [
        files[path] + (f'. The output mentions "{words[path]}"' if words[path] else "")
        for path in sorted(files, key=lambda path: -len(words[path]))
    ]
    if lines[_SHOWN_MAX:]:
        lines[_SHOWN_MAX:] = ["faults.json lists further files"]
    head = f"{evidence.names(node)} did not come back from {listed(evidence, cuts)}. After the cut:"
    return "\n  ".join([head, *(f"{line}." for line in lines)]) + "\n "


def _mention(path: str, paths: Collection[str], output: str) -> str:
    """Return the longest part of a file's name that is in the output, and in no other path."""
    name = path.rpartition("/")[2]
    words = [x for x in (name, *re.findall(r"\w+", name)) if len(x) >= _NAME_MIN and x in output]
    return max((x for x in words if sum(x in one for one in paths) == 1), key=len, default="")
