"""The page of `raftdeck check --html`. It needs no script and no other file."""

from cluster.common.html.axis import LANE
from cluster.common.html.page import render
from cluster.testing.check.finding import Judgement, Verdict
from cluster.testing.check.history import History
from cluster.testing.check.linearizable.picture import window
from cluster.testing.check.report.explanations import explain
from cluster.testing.check.report.setting import setting_of
from cluster.testing.check.report.timeline import (
    LEGEND,
    Lanes,
    anomaly_lanes,
    fault_lanes,
    operation_lanes,
)


def history_page(name: str, history: History, judgement: Judgement) -> str:
    """Return the page for a history that has failed."""
    setting = setting_of(history)
    explanations = explain(judgement.findings, setting)
    faults = fault_lanes(setting) if setting.faults else Lanes([], 0)
    operations = operation_lanes(history, setting, faults.bottom)
    anomalies = anomaly_lanes(explanations, setting, operations.bottom)
    shapes = [*faults.shapes, *operations.shapes, *anomalies.shapes]
    example = judgement.counterexample
    return render(
        "history.html",
        title=f"{name}: {'not linearizable' if example else judgement.verdict}",
        failed=[one for one in judgement.findings if one.verdict is Verdict.FAIL],
        count=len(history.operations),
        has_times=bool(setting.axis.unit),
        legend=LEGEND,
        timeline=setting.axis.drawing(shapes, round(anomalies.bottom * LANE)) if shapes else None,
        explanations=explanations,
        window=example and window(example),
    )
