"""Writes a failure as one folder that runs on another machine. It has no log files, history or data.

README.md        the page for a tracker; the finding and the log lines are cleaned by `cluster.common.text.redaction`
repro.sh         runs scenario.toml, from any directory
versions.json    as in a bundle, the system under test, and the libraries of a user's client
server/, client/, node/, workload/   the user's files, unchanged
"""

import dataclasses
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from textwrap import indent
from typing import Final

from msgspec.structs import replace

from cluster.common.release import versions
from cluster.common.text.redaction import Redactor
from cluster.testing.chaos.evidence.record import SIMULATED
from cluster.testing.chaos.plan.by_kind import setup_for
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.scenario.files import as_short_toml
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.chaos.workloads.catalog import is_file, short_name
from cluster.testing.check.anomalies import explanation
from cluster.testing.shrink.context import delayed_faults, leader_lines, log_lines
from cluster.testing.shrink.markdown import code, escaped
from cluster.testing.shrink.packing import Packer
from cluster.testing.shrink.search import Smallest, other_failures, size_of, step_lines

_HISTORY_LINE: Final = re.compile(r", line \d+(?=\)|, failed|, outcome)| \(line \d+\)")
"""Where an operation stands in the history, which the folder lacks."""

_SCRIPT: Final = """\
#!/bin/sh
cd "$(dirname "$0")" || exit 2
command -v raftdeck >/dev/null || {{ echo "install raftdeck, or activate its environment" >&2; exit 2; }}
exec {command}
"""
"""The folder goes to other people, so it names no path of this machine."""


def write_folder(folder: Path, best: Smallest, plan: Plan) -> Packer:
    """Fill an empty folder. `plan` has the nodes. Return what was packed. Raises OSError."""
    packer, evidence, traffic = Packer(folder), best.result.evidence, best.scenario.workload
    if is_file(traffic.kind):
        traffic = replace(traffic, kind=packer.copy(Path(traffic.kind), "workload"))
    if traffic.input:
        traffic = replace(traffic, input=packer.copy(Path(traffic.input), "workload"))
    system = Path(plan.bin[0]).name if plan.bin else evidence.system
    title = f'{system} fails the check "{best.finding.judge}"'
    options = ["--simulated"] if system == SIMULATED else packer.options(plan)
    command = " ".join([f'raftdeck test scenario.toml --seed {evidence.seed} "$@"', *options])
    best = dataclasses.replace(best, scenario=_masked(best.scenario, packer))
    libraries = (
        setup_for(plan.scenario.kind).client_libraries(plan.program) if plan.program else None
    )
    needs = [*_under_test(system, plan.scenario.cluster.server, libraries), *packer.needs]
    tested = {"tested": system, **({"client": libraries} if libraries else {})}
    files = {
        "scenario.toml": as_short_toml(
            replace(best.scenario, title=title, workload=traffic, changes="")
        ),
        "repro.sh": _SCRIPT.format(command=command),
        "versions.json": json.dumps({**tested, **versions()}, indent=1) + "\n",
        "README.md": _page(title, best, needs, command, packer.hide),
    }
    for name, text in files.items():
        (folder / name).write_text(text, encoding="utf-8")
    (folder / "repro.sh").chmod(0o700)
    return packer


def _under_test(system: str, server: str, libraries: Mapping[str, str] | None) -> Iterator[str]:
    """Name the versions of the server and the client, or say that they are missing."""
    if system == server:
        yield f"{escaped(server)}, whose version is missing: add it here, or give the recipe a `[version]`"
    elif server:
        yield escaped(system)
    if libraries is not None:
        known = ", ".join(f"{name} {version}" for name, version in libraries.items())
        yield f"for the client: {escaped(known) or 'its libraries, whose versions are missing'}"


def _masked(scenario: Scenario, packer: Packer) -> Scenario:
    """Hide the values of options in free text. A pattern for a log line must still match."""
    steps, hide = [], packer.hide
    for step in scenario.step:
        when = step.when and step.when._replace(pattern=hide(step.when.pattern, "(.*)"))
        texts = {key: hide(getattr(step, key)) for key in ("title", "say", "hint")}
        steps.append(replace(step, when=when, **texts))
    hint, source = hide(scenario.hint), hide(scenario.source)
    return replace(scenario, step=tuple(steps), hint=hint, source=source)


def _page(
    title: str, best: Smallest, needs: Sequence[str], command: str, hide: Callable[[str], str]
) -> str:
    scenario, finding, installed = best.scenario, best.finding, versions()
    others = other_failures(best.result, finding)
    told = "\n".join([finding.reason, *explanation(finding), *finding.notes, *others])
    told = told.replace("→ 'no such key'", "→ no such key")  # quoted text counts as private
    told = _HISTORY_LINE.sub("", hide(told))
    transactions = re.findall(r"\bT\d+\b", told)
    clean = Redactor(best.result.directory.absolute() / "data", transactions)
    leaders = leader_lines(best.result.evidence)
    logged = log_lines(best.result.evidence, best.result.directory, finding.at_s)
    delayed = "\n".join(f"- {line}" for line in delayed_faults(best.result.evidence))
    paragraphs = [
        f"# {escaped(title)}",
        "\n".join(f"    {clean.text(line)}" for line in told.splitlines()),
        "## Steps",
        (
            f"The workload {code(short_name(scenario.workload.kind))} runs on a cluster of"
            f" {scenario.cluster.nodes} ({size_of(scenario)}); {best.frequency}."
        ),
        "\n".join(f"- {line}" for line in step_lines(scenario)),
        delayed and "Some steps waited for the nodes. In the run below, the faults began later:",
        delayed,
        "## Leaders",
        "\n".join(f"- {line}" for line in leaders) or "No node was seen to lead.",
        "## Log lines",
        "\n".join(f"    {clean.text(hide(line)):.400}" for line in logged)
        or "No crash and no new warning was recorded.",
        "## Run it again",
        "Run `sh repro.sh` in this folder. Exit code 1 means that the test failed. The script runs:",
        indent(command.replace(' "$@"', ""), "    "),
        (
            "The timing varies, so try `sh repro.sh --repeat 5` if it passes. The runs go to"
            " `raftdeck-runs/`, which is not redacted; remove that before you share the folder."
        ),
        "It needs:",
        "\n".join(f"- {one}" for one in (f"raftdeck {installed['raftdeck']}", *needs)),
        f"The failure was found on {installed['system']}, with {installed['python']}.",
    ]
    return "\n\n".join(filter(None, paragraphs)) + "\n"
