"""Writes the verdicts of a run: results.json, a report.html that needs no other file, and JUnit XML."""

import json
import re
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from threading import current_thread, main_thread
from typing import Any, Final
from xml.etree import ElementTree

from cluster.common.exits import UsageError
from cluster.common.html.page import render
from cluster.common.text.plain import printable
from cluster.testing.chaos.evidence.played import played_scenario
from cluster.testing.chaos.evidence.record import REPORT, RESULTS
from cluster.testing.chaos.report.common import repeat_command
from cluster.testing.chaos.report.result import RunResult, judge_directory, report_of
from cluster.testing.chaos.scenario.files import as_short_toml
from cluster.testing.check.budget import Budget, OutOfBudgetError
from cluster.testing.check.finding import Verdict

PLAYED: Final = "played.toml"
"""In the directory of a failed run: the faults that struck, as the steps of a scenario."""
_INTERRUPTED_S: Final = 2.0


def conclude(directory: Path) -> RunResult:
    """Judge a run and write its verdicts. The data of a run that has passed is deleted."""
    return _write_verdicts(judge_directory(directory, Budget()), directory)


def conclude_after(error: BaseException, directory: Path) -> RunResult:
    """Conclude a run that an error has ended. After Ctrl-C or SIGTERM, a long search gives the verdict unknown."""
    if not isinstance(error, KeyboardInterrupt) or current_thread() is not main_thread():
        return conclude(directory)
    budget = Budget(_INTERRUPTED_S)
    try:
        with budget.enforced():
            result = judge_directory(directory, budget)
    except OutOfBudgetError:  # the time ended outside a search; now each search gives up at once
        result = judge_directory(directory, budget)
    return _write_verdicts(result, directory)


def write_results(result: RunResult) -> None:
    """Write results.json and report.html, which name the run's directory."""
    text = json.dumps(result.document(), indent=2, default=str)
    (result.directory / RESULTS).write_text(text + "\n", encoding="utf-8")
    (result.directory / REPORT).write_text(page(result), encoding="utf-8")


def _write_verdicts(result: RunResult, directory: Path) -> RunResult:
    write_results(result)
    evidence = result.evidence
    if result.verdict is Verdict.PASS:
        shutil.rmtree(directory / "data", ignore_errors=True)
    elif result.verdict is Verdict.FAIL and evidence.faults and not evidence.exploration:
        with suppress(UsageError):  # a fault that no step can express must not cost the verdict
            played = as_short_toml(played_scenario(evidence))
            (directory / PLAYED).write_text(played, encoding="utf-8")
    return result


def page(result: RunResult) -> str:
    """Return report.html."""
    return render(
        "run.html",
        title=f"{result.verdict}: {result.evidence.scenario.name}",
        verdict=result.verdict,
        repeat=printable(repeat_command(result), keep="\n\t"),
        is_repeat_relative=bool(result.evidence.repeat),
        **vars(report_of(result).page()),
    )


def junit(
    documents: Sequence[Mapping[str, Any]],
    *,
    missing: int,
    left_out: Mapping[str, str] | None = None,
) -> bytes:
    """Return JUnit XML for the documents of runs. `unknown` is an error, so that no CI takes it for a pass.

    `left_out` has the reason for each scenario that did not run.
    """
    left_out = left_out or {}
    if missing:
        check = {"name": "complete", "verdict": "unknown", "reason": f"{missing} runs did not end"}
        rest = {"scenario": "the rest", "seed": "-", "seconds": 0, "report": "none"}
        documents = [*documents, {**rest, "verdict": "unknown", "checks": [check]}]
    verdicts = [run["verdict"] for run in documents]
    counts = {"failures": str(verdicts.count("fail")), "errors": str(verdicts.count("unknown"))}
    counts |= {"skipped": str(len(left_out))} if left_out else {}
    tests = str(len(documents) + len(left_out))
    suite = ElementTree.Element("testsuite", counts, name="raftdeck", tests=tests)
    for run in documents:
        name = f"{run['scenario']}[seed {run['seed']}]"
        case = ElementTree.SubElement(
            suite, "testcase", classname="raftdeck", name=name, time=str(run["seconds"])
        )
        wrong = [
            line
            for check in run["checks"]
            if check["verdict"] != "pass"
            for line in (f"{check['name']}: {check['reason']}", *check.get("lines", ()))
        ]
        if wrong:
            tag = "failure" if run["verdict"] == "fail" else "error"
            lines = [*run.get("summary", ()), *wrong, *run.get("story", ())]
            lines += [f"repeat: {run['repeat']}"] if "repeat" in run else []
            ElementTree.SubElement(case, tag, message=wrong[0]).text = "\n".join(lines)
        told = [f"report: {run['report']}", *run.get("statement", ()), *run.get("notes", ())]
        ElementTree.SubElement(case, "system-out").text = "\n".join(told)
    for name, reason in left_out.items():
        case = ElementTree.SubElement(suite, "testcase", classname="raftdeck", name=name, time="0")
        ElementTree.SubElement(case, "skipped", message=reason)
    text: bytes = ElementTree.tostring(suite, "utf-8", xml_declaration=True)
    return re.sub(rb"[\x00-\x08\x0b-\x1f]", b"?", text)  # XML has no control characters
