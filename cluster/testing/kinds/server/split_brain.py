"""Notices a split brain: more nodes of a part claim to lead than its recipe allows, for longer than its `overlap_s`.

Only proven time counts, so a right program is never accused for what raftdeck sees late:

- An overlap begins at a look that shows all its claims, so each of them is older than that look.
- It lasts until the oldest of the questions that the claimants last answered was *asked*. An old answer that a host
  still reports therefore adds nothing.
- A frozen node claims nothing. When it runs again, its claim is a new one.
- A node claims nothing until it has been ready once. Later, a failed `[ready]` does not withdraw what it says.
- One step adds at most `STEP_NS_MAX`, because the whole machine may have stood still between two looks.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from cluster.emulator.kind.parts import Part
from cluster.emulator.status.frames import ClusterFrame
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.findings import finding_of, one_leader
from cluster.testing.check.finding import Verdict
from wal.common.quantities import SECOND

JUDGE: Final = "no split brain"
STEP_NS_MAX: Final = SECOND
"""Five looks, or two questions with a command."""
NOTED_S: Final = 1.0
"""Without `overlap_s`, a longer overlap gets a note."""
_THROTTLE: Final = "throttle"
"""It freezes a node many times a second."""


class _Claim(NamedTuple):
    """One claim without a break. Another start, pause or role of the node makes another."""

    node: int
    process_since_ms: int
    leads_since_ns: int


@dataclass(slots=True)
class _Overlap:
    part: Part
    nodes: tuple[int, ...]
    began_unix_ms: int
    faults: tuple[str, ...]
    until_ns: int
    proven_ns: int = 0

    @property
    def seconds(self) -> float:
        return self.proven_ns / SECOND


class Overlaps:
    """Follows the claims in the frames of one run."""

    def __init__(self, api: str = "") -> None:
        """`api` is that of a recipe without parts."""
        self._api = api
        self._standing: dict[tuple[_Claim, ...], _Overlap] = {}
        self._all: list[_Overlap] = []
        self._parts: tuple[Part, ...] = ()

    def see(self, frame: ClusterFrame, now_ns: int) -> None:
        """Take a frame, and a time of the monotonic clock after it was made."""
        whole = Part(name="", nodes=tuple(x.node for x in frame.nodes), api=self._api)
        self._parts = frame.parts or (whole,)
        before, self._standing = self._standing, {}
        for part in self._parts:
            asked = dict(_claims(frame.of_part(part)))
            if part.leaders is None or len(asked) <= part.leaders:
                continue
            oldest = sorted(asked, key=lambda claim: claim.leads_since_ns)[: part.leaders + 1]
            if (overlap := before.get(key := tuple(oldest))) is None:
                nodes = tuple(claim.node for claim in oldest)
                faults = tuple(fault.text for fault in frame.faults)
                self._all.append(overlap := _Overlap(part, nodes, frame.unix_ms, faults, now_ns))
            until_ns = max(overlap.until_ns, min(asked[claim] for claim in oldest))
            overlap.proven_ns += min(until_ns - overlap.until_ns, STEP_NS_MAX)
            overlap.until_ns, self._standing[key] = until_ns, overlap

    def judge(self, evidence: Evidence) -> None:
        """Add a finding if a recipe states a tolerance, and else a note on a long overlap."""
        stated = [x for x in self._all if x.part.overlap_s is not None]
        wrong = [x for x in stated if x.seconds > (x.part.overlap_s or 0)]
        if any(part.overlap_s is not None for part in self._parts):
            longest = max((x.seconds for x in stated), default=0)
            otherwise = f"the longest time with too many leaders was {longest:.1f} s"
            at_s = evidence.at(wrong[0].began_unix_ms) if wrong else None
            lines = [_explained(x, evidence) for x in wrong]
            evidence.found.append(finding_of(JUDGE, lines, otherwise, at_s))
        with_terms = {node for term, node in evidence.leaders if term}
        unjudged = [x for x in self._all if x.part.overlap_s is None and not x.part.api]
        if long := [x for x in unjudged if x.seconds > NOTED_S and with_terms.isdisjoint(x.nodes)]:
            text = _described(max(long, key=lambda x: x.seconds), evidence)
            evidence.notes.append(f"{text}; to fail such a run, add overlap_s to [role]")

    def judge_terms(self, evidence: Evidence) -> None:
        """Compare the leaders of each term, within each part that has one leader and tells its terms."""
        found = []
        for part in self._parts:
            # etcd tells the term of its last applied entry, which a new leader at first shares with the old one.
            if part.is_sharded or part.api == "etcd":
                continue
            samples = [
                replace(x, leaders=[one for one in x.leaders if one[0] and one[1] in part.nodes])
                for x in evidence.samples
            ]
            if (own := replace(evidence, samples=samples)).leaders:
                found.append(one_leader(own))
        evidence.found += [x for x in found if x.verdict is Verdict.FAIL][:1] or found[:1]


def _claims(own: ClusterFrame) -> Iterator[tuple[_Claim, int]]:
    """Yield each claim, and when the question was asked whose answer has last confirmed it."""
    slowed = {node for fault in own.faults if fault.action == _THROTTLE for node in fault.nodes}
    for part in map(own.node, own.claimants()):
        if part.server and part.server.ready_ns and part.node not in slowed:
            claim = _Claim(part.node, part.process.since_unix_ms, part.server.leads_since_ns)
            yield claim, part.server.role_ns


def _described(overlap: _Overlap, evidence: Evidence) -> str:
    *others, last = map(evidence.names, overlap.nodes)
    what = f" {overlap.part.name}" if overlap.part.name else ""
    return (
        f"{', '.join(others)} and {last} {'all' if others[1:] else 'both'} claimed to lead{what}"
        f" for at least {overlap.seconds:.1f} s, from {evidence.at(overlap.began_unix_ms):.1f} s"
    )


def _explained(overlap: _Overlap, evidence: Evidence) -> str:
    old, new = evidence.names(overlap.nodes[0]), evidence.names(overlap.nodes[-1])
    cause = f", during {' and '.join(overlap.faults)}" if overlap.faults else ""
    story = "" if overlap.part.is_sharded else f"; {old} did not step down when {new} took over"
    allowed = f"the recipe allows {overlap.part.overlap_s:g} s (overlap_s)"
    return f"{_described(overlap, evidence)}{cause}{story}; {allowed}"
