"""What a scenario with `tune` steps needs beside its player: a verdict on the load, and the old knobs back."""

import contextlib
from collections.abc import Iterator
from typing import Any

from cluster.common.exits import CommandError, WaitTimeoutError
from cluster.emulator.knobs.nodes import changes_to
from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.knobs import LoadFigures
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.check.finding import Finding, Verdict


@contextlib.contextmanager
def tuned(cluster: LocalCluster, evidence: Evidence) -> Iterator[None]:
    """Judge the load after the block, and turn all knobs back except the number of nodes."""
    if not evidence.scenario.tunes:
        yield
        return
    first, before = cluster.tune(), cluster.last_frame().load or LoadFigures()
    try:
        yield
        if cluster.last_frame().load is not None:
            evidence.found.append(_judge_load(cluster, before))
    finally:
        try:
            old: dict[str, Any] = changes_to(first, cluster.tune())
            old.pop("nodes", None)
            # First those that need no restart, so that a sick node cannot leave the cluster without syncs.
            live = {name: value for name, value in old.items() if not KNOBS[name].needs_restart}
            for changes in (live, old):
                cluster.tune(unsafe=True, restart=True, **changes)
        except CommandError as error:
            evidence.found.append(Finding("knobs restored", Verdict.UNKNOWN, str(error)))


def _judge_load(cluster: LocalCluster, before: LoadFigures) -> Finding:
    try:
        load = cluster.wait_for(
            lambda frame: frame.load is not None and not frame.load.is_auditing,
            what="the load has not read its keys back",
        ).load
    except WaitTimeoutError as error:
        return Finding("own load", Verdict.UNKNOWN, str(error))
    assert load is not None
    lost, acked = load.lost - before.lost, load.acked - before.acked
    if not lost and (unchecked := load.unchecked - before.unchecked):
        reason = f"keys with {unchecked:,} acknowledged writes were removed or lost"
        return Finding("own load", Verdict.UNKNOWN, reason)
    reason = f"{lost:,} of {acked:,} acknowledged writes were lost"
    return Finding("own load", Verdict.FAIL if lost else Verdict.PASS, reason)
