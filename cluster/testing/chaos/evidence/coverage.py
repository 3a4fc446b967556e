"""What a run has exercised, and what it has not. It comes from the history and the proofs of the faults. Pure.

A pass needs all of this, and more of one part does not make up for another:

    each kind of fault of the nemesis, or of a small mix, struck while requests could see it (`exposure`)
    each fault of a step that separates nodes met requests on both sides
    each other kind of fault met a request of the user's program, if there is no workload (`contact`)
    the clients of a real server asked more than one node, unless that one led throughout
    each kind of operation succeeded
    writes succeeded again after the last fault
    no node that lost its power has data that the cut could not reach
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from cluster.common.files.arrivals import SMALL_TALK
from cluster.emulator.faults.table import Action
from cluster.emulator.status.faults import FaultTruth, without_duration
from cluster.testing.chaos.evidence.attempts import Attempt
from cluster.testing.chaos.evidence.exposure import (
    ENDING,
    Exposure,
    has_sides,
    label_of,
    nemesis_of,
)
from cluster.testing.chaos.evidence.own_files import unreached
from cluster.testing.chaos.evidence.record import SIMULATED, Evidence, Scope
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.kinds import OF_LINKS
from cluster.testing.check.finding import Finding, Topic, Verdict
from node.system.features import lacking

RAISE_SETTLE: Final = "raise --settle (with --bin or --client)"
"""Advice for nodes that may only be slow, in checks that every kind of node has."""
COVERAGE: Final = "coverage"
BRIEF_S: Final = 1.0
"""A shorter fault may fall between two requests of a node's clients."""
TRIES_MIN: Final = 10
"""So many failures in a row show that a kind of operation has stopped working."""
MIX_VERBS_MAX: Final = 8
"""A run draws about one fault per second, so it can only take a sample of a larger mix."""
_IDLE_S: Final = 0.5
"""A longer time without a new write is the clients' delay, and not that of the nodes."""
_KINDS_SHOWN: Final = 5
_KEEP_BUSY: Final = (
    "keep the program sending requests until the faults are over; an idle connection does not count"
)
_ALL_ADDRESSES: Final = ", nor does a reconnect to a dead node, so let it call other nodes too"
_ASK_AFTERWARDS: Final = (
    "after the fault, let the program send a request to a running node, and check the answer"
)
_NOTHING_SEEN: Final = (
    "raftdeck saw no bytes of the program at all; send requests to the addresses that raftdeck gives it,"
    " or use --network packets for UDP and for other ports"
)
_EARLIER: Final = "not recorded, because an earlier release made this run"


class Omission(NamedTuple):
    """Something that a pass needs, and that did not happen."""

    subject: str
    reason: str
    advice: str


@dataclass(frozen=True, slots=True)
class Coverage:
    """The statement that comes with a verdict."""

    is_recorded: bool = True
    """A run of an earlier release lacks the evidence, and is judged without it."""
    faults: dict[str, int] = field(default_factory=dict)
    """By command, the faults that struck."""
    splits: int = 0
    splits_asked: int = 0
    """The faults that came between nodes with clients, and those of them with requests on each side."""
    operations: dict[str, int] | None = None
    """By kind, the operations that succeeded. None if raftdeck has sent none."""
    resumed_s: float | None = None
    """From the end of the last fault to the next acknowledgement of a write."""
    missing: Sequence[Omission] = ()
    is_resumed_bound: bool = field(default=False, kw_only=True)
    """No write was sent for a while before that one, so the nodes may have been ready much earlier."""
    aims: dict[str, dict[str, int]] = field(default_factory=dict, kw_only=True)
    """By moment, the "tries" to strike then, and the "hits"."""
    unheard: str = field(default="", kw_only=True)
    """The names of the real servers at which no request was seen."""
    is_untorn: bool = field(default=False, kw_only=True)
    """`disk torn` has struck a real server, but never took a written byte."""
    met: int | None = field(default=None, kw_only=True)
    """The faults that met a request of the user's program. None if its requests were not observed."""
    requests: dict[str, int] | None = field(default=None, kw_only=True)
    """By method, the requests of the user's program. None if the gateways did not record them."""
    request_cuts: Sequence[float] = field(default=(), kw_only=True)
    """When that record was full."""
    is_explored: bool = field(default=False, kw_only=True)
    """Other runs of the same test have tried faults, so "no fault" would mislead."""

    @property
    def text(self) -> str:
        """What was exercised, in one line."""
        if not self.is_recorded:
            return _EARLIER
        parts = [_counted(self.faults) or ("" if self.is_explored else "no fault")]
        if self.splits:
            parts[0] += (
                f", with requests on each side in {self.splits_asked} of {self.splits} splits"
            )
        if self.unheard and self.splits_asked < self.splits:
            parts[0] += f" (none was seen at {self.unheard})"
        parts += ["no write was torn"] if self.is_untorn else []
        parts += [
            f"hit {name} in {x['hits']} of {x['tries']} tries" for name, x in self.aims.items()
        ]
        if self.met is not None and self.faults:
            parts.append(f"requests met {self.met} of {sum(self.faults.values())} faults")
        elif self.operations is not None:
            parts.append(_counted(self.operations) or "no operation succeeded")
        elif self.requests is None:
            parts.append("requests were not recorded")
        if self.requests is not None:
            parts.append(f"requests: {_counted(self.requests) or 'none'}")
        if cuts := " and ".join(f"{at_s:.1f} s" for at_s in self.request_cuts[:_KINDS_SHOWN]):
            parts.append(f"the record was full at {cuts}, so it lacks later requests")
        if self.resumed_s is not None:
            bound = "at most " if self.is_resumed_bound else ""
            parts.append(f"writes resumed {bound}{self.resumed_s:.1f} s after the last fault")
        return "; ".join(filter(None, parts))

    def lines(self) -> list[str]:
        """Return one line, and a second if anything is missing."""
        subjects = ", ".join(dict.fromkeys(one.subject for one in self.missing))
        return [f"tested: {self.text}", *([f"not tested: {subjects}"] if subjects else [])]

    def document(self) -> dict[str, Any]:
        """Return the statement as a part of results.json."""
        return {
            "recorded": self.is_recorded,
            "text": self.text,
            "faults": self.faults,
            "splits": self.splits,
            "splits_asked": self.splits_asked,
            "operations": self.operations,
            "write_after_faults_s": self.resumed_s,
            "missing": [one._asdict() for one in self.missing],
            **({"aimed": self.aims} if self.aims else {}),
            **({} if self.requests is None else {"requests": self.requests}),
            **({"requests_cut_s": [*self.request_cuts]} if self.request_cuts else {}),
        }


def coverage_of(evidence: Evidence, attempts: Sequence[Attempt]) -> Coverage:
    """Return what a run has exercised."""
    if (scope := evidence.scope) is None:
        return Coverage(is_recorded=False)
    exposure = Exposure(evidence, attempts)
    struck = [one for one in evidence.faults.values() if exposure.has_struck(one)]
    splits = [one for one in struck if has_sides(one) and exposure.served]
    missing = [_unseen_kind(evidence, exposure, kind) for kind in unseen_kinds(evidence, exposure)]
    missing += [_unseen_in_mix(evidence, str(one)) for one in unseen_mix(evidence, exposure)]
    missing += [
        Omission("a power cut of the data", x.reason, x.advice) for x in unreached(evidence)
    ]
    resumed_s, is_bound = _resumed(evidence, scope, exposure, attempts)
    if evidence.model:
        missing += [*_unseen_steps(evidence, exposure), *_idle_operations(scope, attempts)]
        missing += _one_address(evidence, exposure, splits)
        if evidence.faults and scope.healed_s is not None and not scope.are_writes_over:
            refused = [_NO_WRITE] if resumed_s is None else list(_not_resumed(scope, attempts))
            missing += [] if _has_failed_to_recover(evidence) else refused
            resumed_s = None if refused else resumed_s
    elif scope.observed_s is not None:
        missing += _unmet(evidence, exposure, struck)
    succeeded = Counter(one.kind for one in attempts if one.is_ok)
    methods = Counter(one.method for one in evidence.requests or ())
    torn = [x.lost_bytes for one in struck if one.action == "disk-torn" for x in one.own_files]
    return Coverage(
        faults=dict(Counter(label_of(one) for one in struck).most_common()),
        splits=len(splits),
        splits_asked=sum(exposure.is_seen(one) and exposure.is_reached(one) for one in splits),
        operations=dict(succeeded.most_common()) if evidence.model else None,
        resumed_s=resumed_s,
        is_resumed_bound=is_bound,
        aims=_aims(evidence),
        missing=() if evidence.is_attended else missing,
        unheard=exposure.names.join(exposure.unheard),
        is_untorn=bool(evidence.scenario.cluster.server and torn) and not any(torn),
        met=None if scope.observed_s is None else sum(map(exposure.is_seen, struck)),
        requests=None if evidence.requests is None else dict(methods.most_common()),
        request_cuts=tuple(evidence.request_cuts),
        is_explored=evidence.exploration is not None,
    )


def with_coverage(evidence: Evidence, coverage: Coverage, findings: list[Finding]) -> list[Finding]:
    """Return the findings of a run with the one on its coverage. Another problem explains a gap better."""
    if evidence.scope is not None and evidence.scope.is_read_in_part:
        # A user's judge expects all of `final`, so it takes what was not read for lost.
        doubt = "not certain, because the final requests were cut short"
        findings = [x.doubted(doubt) if x.topic is Topic.OWN_JUDGE else x for x in findings]
    if not coverage.missing or any(one.verdict is not Verdict.PASS for one in findings):
        return findings
    first, *rest = coverage.missing
    lines = [f"{one.reason}; {one.advice}" for one in rest]
    return [*findings, Finding(COVERAGE, Verdict.UNKNOWN, first.reason, lines, advice=first.advice)]


# ---- faults ----------------------------------------------------------------------------------


def _aims(evidence: Evidence) -> dict[str, dict[str, int]]:
    tries = Counter(one.target for one in evidence.aims)
    hits = Counter(one.target for one in evidence.aims if one.is_hit)
    return {target: {"tries": count, "hits": hits[target]} for target, count in tries.items()}


def drawn(evidence: Evidence, kind: str) -> list[FaultTruth]:
    """Return the faults of one kind of the nemesis."""
    faults = (evidence.faults[number] for number in evidence.optional if number in evidence.faults)
    return [one for one in faults if nemesis_of(one) == kind]


def unseen_kinds(evidence: Evidence, exposure: Exposure) -> list[str]:
    """Return the kinds of the nemesis that have tested nothing. Nodes that never talk need no fault of links."""
    return [
        kind
        for kind in dict.fromkeys(evidence.scenario.nemesis.faults)
        if not any(map(exposure.is_seen, drawn(evidence, kind)))
        and not (kind in OF_LINKS and _are_silent(evidence))
    ]


def _contact_advice(evidence: Evidence, usual: str) -> str:
    """A program may reach a real server in a way that passes no listener."""
    is_heard = evidence.scope is not None and any(evidence.scope.arrivals.values())
    if evidence.scenario.cluster.server and not is_heard:
        return _NOTHING_SEEN
    has_library = evidence.scope is not None and bool(evidence.scope.arrivals.get(SMALL_TALK))
    return usual + _ALL_ADDRESSES if has_library and usual == _KEEP_BUSY else usual


def _unseen_kind(evidence: Evidence, exposure: Exposure, kind: str) -> Omission:
    faults, nemesis = drawn(evidence, kind), evidence.scenario.nemesis
    advice = "raise --rate, --concurrency or --nemesis-interval, so that requests overlap with it"
    if evidence.client is not None and any(map(exposure.has_struck, faults)):
        reason = "met a request or an open stream of the command"
        advice = _contact_advice(evidence, _KEEP_BUSY)
    elif evidence.client is not None:
        reason = "took effect while the command ran"
        advice = "let the command work longer, or lower --nemesis-interval"
    elif not faults:
        reason, advice = "could be started", "raise --seconds, or name fewer kinds in --nemesis"
    elif not any(map(exposure.has_struck, faults)):
        reason = f"had an effect, of {len(faults)} that were started"
        if kind in OF_LINKS:
            advice = "raise --rate or --nemesis-interval, so that the nodes send messages meanwhile"
    elif kind in ENDING:
        reason, advice = "came after an acknowledged write", "raise --seconds or --rate"
    else:
        reason = "overlapped with requests on each of its sides"
    if nemesis.on or nemesis.peer:
        advice += "; check the nodes that --nemesis-on and --nemesis-peer select"
    return Omission(f"--nemesis {kind}", f"no fault of the kind {kind} {reason}", advice)


def unseen_mix(evidence: Evidence, exposure: Exposure) -> list[Fault]:
    """Return one command for each verb of a small mix that has tested nothing, and that can be played here."""
    mixed = (one for one in evidence.scenario.mix if isinstance(one, Fault))
    verbs = {f"{one.verb.command} {one.declared}".strip(): one for one in mixed}
    if len(verbs) > MIX_VERBS_MAX:
        return []
    faults = (evidence.faults[number] for number in evidence.optional if number in evidence.faults)
    seen = {label_of(one) for one in faults if exposure.is_seen(one)}
    return [
        fault
        for name, fault in verbs.items()
        if name not in seen and _is_playable(evidence, fault.verb)
    ]


def _is_playable(evidence: Evidence, verb: Action) -> bool:
    """The notes of the verdict name the faults that this system, or the simulator, does not have."""
    is_lacking = (
        verb.simulation.impossible if evidence.system == SIMULATED else verb.command in lacking()
    )
    is_needless = verb.group == "net" and _are_silent(evidence)
    return bool(verb.counts) and not (is_lacking or is_needless)


def _are_silent(evidence: Evidence) -> bool:
    return evidence.reported.used_links is not None and not evidence.reported.used_links


def _unseen_in_mix(evidence: Evidence, line: str) -> Omission:
    when = "requests could see it" if evidence.client is None else "the command sent requests"
    advice = "raise --seconds or its weight, or give it other nodes or a longer --for"
    return Omission(line, f"`{line}` of the mix never took effect while {when}", advice)


def _unmet(
    evidence: Evidence, exposure: Exposure, struck: Sequence[FaultTruth]
) -> Iterator[Omission]:
    """Name each kind of fault of the steps, or of the program's own code, that no request has met."""
    met = {label_of(one) for one in struck if exposure.is_seen(one)}
    played = {step.fault for step in evidence.played}
    for fault in struck:
        if fault.number not in evidence.optional and (label := label_of(fault)) not in met:
            met.add(label)
            line = without_duration(fault.text)
            usual = _KEEP_BUSY if fault.number in played else _ASK_AFTERWARDS
            advice = _contact_advice(evidence, usual)
            yield Omission(label, f"no request or open stream of the program met `{line}`", advice)


def unseen_steps(evidence: Evidence, exposure: Exposure) -> list[FaultTruth]:
    """Return the faults of steps, or of a test's own code, that separated nodes which nobody asked.

    Steps that send their own requests, or that decide every entry, are checked by what they expect.
    """
    scenario = evidence.scenario
    if scenario.cluster.hold or scenario.stage or any(step.send for step in scenario.step):
        return []
    faults = [one for one in evidence.faults.values() if has_sides(one) and one.strikes]
    met = {one.action for one in faults if exposure.is_met(one)}

    def is_unseen(fault: FaultTruth) -> bool:
        begin_s, end_s = exposure.span(fault)
        if end_s - begin_s < BRIEF_S:
            return fault.action not in met
        return not exposure.is_asked(fault)  # the steps may have ended a side on purpose

    return [one for one in faults if one.number not in evidence.optional and is_unseen(one)]


def _unseen_steps(evidence: Evidence, exposure: Exposure) -> Iterator[Omission]:
    for fault in unseen_steps(evidence, exposure):
        line = without_duration(fault.text)
        nodes = exposure.names.join(set().union(*exposure.unasked(fault))) or "any node"
        reason = f"no request reached {nodes} during `{line}`"
        yield Omission(line, reason, "give the fault a longer --for, or raise --concurrency")


def _one_address(
    evidence: Evidence, exposure: Exposure, splits: Sequence[FaultTruth]
) -> Iterator[Omission]:
    """A client that follows the leader spares the other side too, but it has a reason for its choice."""
    heard = exposure.served - exposure.unheard
    leaders = exposure.served.intersection(node for _, node in evidence.leaders)
    if len(heard) == 1 and heard != leaders and any(map(exposure.is_avoided, splits)):
        used, others = map(exposure.names.join, (heard, exposure.unheard))
        advice = "let the client connect to its own `address`, not to a fixed one of `addresses`"
        if not leaders:
            advice += f"; if it asks {used} because that node leads, give the recipe a [role]"
        reason = f"all requests went to {used}, so the splits have not tested {others}"
        yield Omission(f"requests at {others}", reason, advice)


# ---- operations ------------------------------------------------------------------------------

_NO_WRITE: Final = Omission(
    "a write after the last fault",
    "no write was acknowledged after the last fault",
    f"the workload must keep writing, through every node (--concurrency); if they are only slow, {RAISE_SETTLE}",
)


def idle_kinds(scope: Scope, attempts: Iterable[Attempt]) -> list[str]:
    """Return the kinds of operation that have never succeeded."""
    succeeded = dict.fromkeys(scope.kinds, False)
    for one in attempts:
        succeeded[one.kind] = one.is_ok or succeeded.get(one.kind, False)
    return [kind for kind, is_ok in succeeded.items() if not is_ok]


def _idle_operations(scope: Scope, attempts: Sequence[Attempt]) -> Iterator[Omission]:
    for kind in idle_kinds(scope, attempts):
        if tries := sum(one.kind == kind for one in attempts):
            advice = "history.jsonl has the errors; if the nodes are only slow, raise --seconds"
            yield Omission(kind, f"no `{kind}` succeeded in {tries:,} tries", advice)
        else:
            yield Omission(kind, f"no `{kind}` was sent", "raise --seconds or --rate")


def _resumed(
    evidence: Evidence, scope: Scope, exposure: Exposure, attempts: Sequence[Attempt]
) -> tuple[float | None, bool]:
    """Return `Coverage.resumed_s` and `is_resumed_bound`. Writes count only if they still work in the end."""
    healed_s = scope.healed_s
    if healed_s is None or not any(one.began_s >= healed_s for one in exposure.writes):
        return None, False
    spans = map(exposure.span, evidence.faults.values())
    if not (ends := [min(end_s, healed_s) for begin_s, end_s in spans if begin_s <= healed_s]):
        return None, False
    ended_s = max(ends)
    first = min((x for x in exposure.writes if x.ended_s >= ended_s), key=lambda x: x.ended_s)
    sent = (x.began_s for x in attempts if scope.is_write(x) and x.began_s < first.began_s)
    return round(first.ended_s - ended_s, 3), first.began_s - max([ended_s, *sent]) > _IDLE_S


def _has_failed_to_recover(evidence: Evidence) -> bool:
    """Then the last writes were tested, and their finding keeps the run from passing."""
    return any(x.topic is Topic.RECOVERY and x.verdict is Verdict.FAIL for x in evidence.found)


def _not_resumed(scope: Scope, attempts: Sequence[Attempt]) -> Iterator[Omission]:
    """One kind of write does not stand for the others. It may even be a read under another name."""
    last = [x for x in attempts if x.began_s >= (scope.healed_s or 0) and scope.is_write(x)]
    resumed = {one.kind for one in last if one.is_ok}
    idle = idle_kinds(scope, attempts)  # these are named already
    for kind, tries in Counter(one.kind for one in last).items():
        if kind not in resumed and kind not in idle and tries >= TRIES_MIN:
            yield Omission(
                f"{kind} after the last fault",
                f"after the last fault, no `{kind}` succeeded in {tries:,} tries",
                f"history.jsonl has the errors; if the nodes are only slow, {RAISE_SETTLE}",
            )


def _counted(counts: dict[str, int]) -> str:
    shown = [f"{name} ({count:,})" for name, count in counts.items()]
    if rest := len(shown[_KINDS_SHOWN + 1 :]):
        shown[_KINDS_SHOWN:] = [
            f"{rest + 1} other kinds ({sum([*counts.values()][_KINDS_SHOWN:]):,})"
        ]
    return ", ".join(shown)
