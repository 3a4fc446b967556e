"""Compares the replicas of real servers at the end of a run: by a recipe's `[digest]`, or through etcd's API."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from cluster.client.etcd import Gateway
from cluster.common.text.plain import printable
from cluster.emulator.local import LocalCluster
from cluster.kinds.server.layout import read_layout
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.workloads import workloads_for
from cluster.testing.chaos.workloads.simple import Converging
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.replicas import NAME, diverged, not_compared
from cluster.testing.kinds.server.etcd_replicas import compare_members
from cluster.testing.kinds.server.queries import query, server_at
from wal.common.system import clock

STILL_S_MIN: Final = 10.0
"""Digests must differ for this long without a change, because a replica may lag."""
_PAUSE_S: Final = 0.5
_ANSWER_S: Final = 5.0
_DAMAGING: Final = ("file-", "disk-flip", "disk-lie")
"""A correct server need not notice what these faults do to its files."""


def compare_replicas(
    cluster: LocalCluster, evidence: Evidence, recovery: Verdict
) -> Iterator[Finding]:
    """Yield a finding for each part that can be compared, or one that says why none was."""
    parts = [part.nodes for part in cluster.spec.parts] or [cluster.spec.node_ids]
    if not (parts := [nodes for nodes in parts if len(nodes) > 1]):
        return
    if recovery is not Verdict.PASS:
        yield not_compared("the run ended before all nodes were ready")
    elif not evidence.model and cluster.spec.etcd:
        # A transaction that puts, and reads a compacted or future revision, makes etcd 3.6.17 diverge
        # (etcd-io/etcd#18667). That must not fail the test of a client.
        yield not_compared("the requests came from your program")
    elif any(x.strikes and x.action.startswith(_DAMAGING) for x in [*evidence.faults.values()]):
        yield not_compared("a server need not notice damaged files")
    elif found := [one for nodes in parts if (one := _of_part(cluster, evidence, nodes))]:
        yield from found
    elif not _reads_each_node(evidence):
        yield not_compared("the recipe has no [digest]")


def _reads_each_node(evidence: Evidence) -> bool:
    traffic = evidence.scenario.workload
    return bool(evidence.model) and issubclass(workloads_for(traffic.api)[traffic.kind], Converging)


def _of_part(cluster: LocalCluster, evidence: Evidence, nodes: Sequence[int]) -> Finding | None:
    recipe, names, scenario = server_at(cluster, nodes[0]).recipe, evidence.names, evidence.scenario
    if (digest := recipe.digest) is not None:
        still_s = max(STILL_S_MIN, 2 * scenario.workload.settle_s)
        return compare_digests(
            lambda: {names(x): query(cluster, x, digest) for x in nodes}, still_s
        )
    if recipe.api != "etcd":
        return None
    layout, timeout_s = read_layout(cluster.spec.data_dir), _ANSWER_S + 3 * scenario.answer_s
    ports = {names(node): layout[node][recipe.port_names[0]].outer for node in nodes}
    return compare_members({x: Gateway([ports[x]], timeout_s=timeout_s).send for x in ports})


def compare_digests(read: Callable[[], Mapping[str, str]], still_s: float) -> Finding:
    """Read the digests until they agree, or have not changed for `still_s`. `read` raises ValueError."""
    began_s = changed_s = clock.monotonic()
    last: Mapping[str, str] = {}
    while (now_s := clock.monotonic()) <= began_s + 3 * still_s:
        try:
            digests = read()
        except ValueError as error:
            return _undecided(f"[digest] has failed: {error}")
        if not any(digests.values()):
            return _undecided("[digest] has printed nothing")
        if len(set(digests.values())) == 1:
            return Finding(NAME, Verdict.PASS, f"{len(digests)} replicas have the same digest")
        if digests != last:
            last, changed_s = digests, clock.monotonic()
        elif now_s >= changed_s + still_s:
            common = set.intersection(*(set(text.splitlines()) for text in digests.values()))
            own = {
                x: [line for line in digests[x].splitlines() if line not in common] for x in digests
            }
            lines = [
                printable(f"{x}: {', '.join(own[x]) or 'only the common lines':.200}") for x in own
            ]
            return diverged(f"their digests differ, and have not changed for {still_s:g} s", lines)
        time.sleep(_PAUSE_S)
    return _undecided("the digests kept changing")


def _undecided(why: str) -> Finding:
    """A recipe with a `[digest]` promises equal replicas, so a run cannot pass without the comparison."""
    advice = "Let [digest] print only the replicated data, or remove it from the recipe."
    return Finding(NAME, Verdict.UNKNOWN, f"the replicas were not compared: {why}", advice=advice)
