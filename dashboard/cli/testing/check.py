"""`raftdeck check`: check a history of any system, a run of `raftdeck test`, or the logs of a cluster.

A history lists the operations of clients. Its model is the data type that they used, such as a register, and its
header is an optional first line with settings. A `Judgement` has one finding (a verdict and its reason) per check.
The `Budget` limits time and memory; if it runs out, the message quotes `budget.doing`, the current step.
A `document` is the result as `--json` prints it.
"""

import sys
from io import BufferedReader
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.files.output_files import check_output, open_output, text_of, write_output
from cluster.common.files.output_kinds import HISTORY, REPORT, OutputKind
from cluster.common.text.plain import printable
from cluster.testing.chaos.workloads.catalog import is_file
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option
from dashboard.cli.common.output import fitted, note, print_json
from dashboard.cli.common.workloads import NameOrFile

if TYPE_CHECKING:
    from cluster.testing.check.budget import Budget
    from cluster.testing.check.finding import Judgement
    from cluster.testing.check.history import History
    from cluster.testing.check.judge import Rules

CHECK_SCHEMA = "raftdeck.check/1"
MODELS = (
    "register",
    "cas",
    "kv-append",
    "list-append",
    "set",
    "queue",
    "counter",
    "bank",
    "watch",
    "lock",
    "log",
    "rw-register",
    "eventual-set",
    "eventual-counter",
    "kafka",
    "echo",
    "unique-ids",
    "mutex",
    "at-least-once",
)
LEVELS = (
    "read-uncommitted",
    "read-committed",
    "snapshot-isolation",
    "serializable",
    "strict-serializable",
)
FORMATS = ("json", "edn", "log")
EXPORTS = ("jsonl", "edn", "elle", "porcupine")


@verb(
    "check",
    example="raftdeck check history.jsonl --model register\n"
    "raftdeck check history.edn --model list-append --json\n"
    "raftdeck check etcd.log --model cas --html why.html\n"
    "raftdeck check deck",
)
@click.argument(
    "file",
    type=click.Path(path_type=Path, readable=False, allow_dash=True),
    metavar="FILE|DIR|NAME",
)
@click.option(
    "--model",
    "-m",
    type=NameOrFile(MODELS),
    help="Data type that the history used, or the FILE.py of your own workload. [as its first line says]",
)
@click.option("--format", "format_", type=click.Choice(FORMATS), help="Format of FILE. [detected]")
@click.option(
    "--by",
    type=click.Choice(("auto", "witness", "zones", "wgl")),
    default="auto",
    help="Method to check linearizability. [auto: the fastest that applies]",
)
@click.option(
    "--consistency",
    type=click.Choice(LEVELS),
    help="Level that transactions must satisfy. [as the first line says, or strict-serializable]",
)
@click.option(
    "--total",
    type=int,
    metavar="N",
    help="Sum of all accounts, for the model bank. [as in the first read]",
)
@click.option(
    "--timeout",
    type=click.FloatRange(min=0, min_open=True),
    default=600.0,
    metavar="S",
    help="After S seconds the verdict is unknown. [600]",
)
@click.option(
    "--memory",
    type=click.IntRange(min=1),
    default=4096,
    metavar="MIB",
    help="Above this much memory the verdict is unknown. [4096]",
)
@click.option(
    "--html",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Write a page that shows the failure.",
)
@click.option(
    "--export",
    type=(click.Choice(EXPORTS), click.Path(path_type=Path)),
    multiple=True,
    metavar="FORMAT FILE",
    help=f"Also write the history as {', '.join(EXPORTS)}.",
)
@json_option
def check(
    file: Path,
    model: str | None,
    format_: str | None,
    *,
    html: Path | None,
    export: tuple[tuple[str, Path], ...],
    as_json: bool,
    **options: Any,
) -> int:
    """Check the history of requests in FILE: pass, fail or unknown. `-` is standard input.

    FILE is JSON (ours, elle-cli's, Porcupine-style), Jepsen's EDN, or the log text of jepsen.util.
    Operations whose outcome is unknown may have happened at any time, or never.

    If you give a cluster's name or data directory, raftdeck checks the log, snapshots, records and
    engine of each node, compares the logs, and checks the archive. The cluster may be running. If you give
    the directory of a run of `raftdeck test`, it checks that run again.

    Exit codes: 0 pass, 1 fail, 2 no such file or not a history, 3 unknown. With --export, a history
    that only lacks reads exits with 0.
    """
    from cluster.testing.check.budget import Budget
    from cluster.testing.check.judge import NO_READS

    budget = Budget(options["timeout"], options["memory"])
    # The argument may be the name of a cluster.
    if model is None and str(file) != "-" and not file.exists():
        file = _data_dir_of(str(file)) or file
    outputs = [(path, HISTORY) for _, path in export]
    if html is not None:
        outputs.append((html, REPORT))
    _check_outputs(outputs, inputs=[Path("/dev/stdin") if str(file) == "-" else file])
    # Either file marks the directory of a test run.
    if (file / "evidence.json").is_file() or (file / "repro.sh").is_file():
        return _check_run(file, budget, html, as_json=as_json)
    if file.is_dir():
        return _check_logs(file, budget, html, as_json=as_json)
    document, history, judgement = _check_history(
        file, model, format_, options, export, budget=budget
    )
    if html is not None:
        document["html"] = _draw(html, file.name, history, judgement, budget)
    if as_json:
        print_json(document)
    else:
        _print_verdict(document)
    for warning in document["warnings"]:
        note(f"note: {printable(warning)}")
    problems = {found["reason"] for found in document["checks"] if found["verdict"] != "pass"}
    # Without reads the verdict is unknown, but the export that the user asked for has succeeded.
    if export and problems == {NO_READS}:
        return Exit.HELD
    return int(judgement.verdict.exit_code)


def _check_outputs(outputs: list[tuple[Path, OutputKind]], inputs: list[Path]) -> None:
    """Raise `CommandError` if an output cannot be written, or if two outputs name the same file."""
    targets = [path.resolve() for path, _ in outputs]
    for path, kind in outputs:
        check_output(path, kind, inputs)
        is_stream = path.exists() and not path.is_file()  # outputs may share a pipe or a device
        if targets.count(path.resolve()) > 1 and not is_stream:
            raise CommandError(Exit.USAGE, f"{path} is given for two outputs; choose another name")


def _data_dir_of(name: str) -> Path | None:
    """Return the data directory of the cluster with this name, if there is one."""
    from cluster.common.files.known import known_clusters
    from cluster.operate.stored import find_stored

    return find_stored(name).data_dir if name in dict(known_clusters()) else None


def _rules(options: dict[str, Any], budget: Budget, header: dict[str, Any]) -> Rules:
    """Return the checker's settings. An option takes precedence over the header of the history."""
    from cluster.testing.check.data_types.cycles import Consistency
    from cluster.testing.check.judge import Rules
    from cluster.testing.check.linearizable.methods import Method

    level = options["consistency"] or header.get("consistency", Consistency.STRICT.value)
    if level not in LEVELS:
        raise CommandError(
            Exit.USAGE,
            f"the history's level {level!r} is unknown; add --consistency {'|'.join(LEVELS)}",
        )
    return Rules(
        budget, Method(options["by"]), Consistency(level), options["total"], needs_reads=True
    )


def _check_history(
    file: Path,
    model: str | None,
    format_: str | None,
    options: dict[str, Any],
    export: tuple[tuple[str, Path], ...],
    *,
    budget: Budget,
) -> tuple[dict[str, Any], History, Judgement]:
    """Read a history, export it and check it, all within the budget.

    Return the JSON document, the history and the checker's result. If the budget runs out, the verdict is unknown.
    """
    from cluster.testing.check.budget import OutOfBudgetError
    from cluster.testing.check.history import History, HistoryError
    from cluster.testing.check.judge import judge, undecided

    document: dict[str, Any] = {
        "schema": CHECK_SCHEMA,
        "file": str(file),
        "model": model,
        "verdict": "unknown",
        "operations": None,
        "checks": [],
        "warnings": [],
    }
    history = History()
    read_s = None
    budget.doing = lambda: f"opening {file}"
    try:
        with budget.enforced():
            history, model, header = _read(file, model, format_, budget)
            document["model"] = model
            read_s = round(budget.elapsed, 3)
            document["operations"] = _counts(history)
            document["warnings"] = history.warnings
            level = options["consistency"] or header.get("consistency")
            for kind, path in export:
                _export(history, kind, path, model, budget, level=level)
            budget.doing = lambda: f"checking {len(history.operations):,} operations"
            # The model may be the FILE.py of a user's workload, which has its own checker.
            if is_file(model):
                from cluster.testing.chaos.workloads.own.judging import judge_by_file

                judgement = judge_by_file(history, model, budget)
            else:
                judgement = judge(history, model, _rules(options, budget, header))
    except OutOfBudgetError as error:
        judgement = undecided(str(error))
    except HistoryError as error:
        raise CommandError(Exit.USAGE, printable(f"{file}: {error}")) from None
    document["verdict"] = judgement.verdict.value
    document["checks"] = [finding.document() for finding in judgement.findings]
    document["seconds"] = {"read": read_s, "all": round(budget.elapsed, 3)}
    return document, history, judgement


def _read(
    file: Path, model: str | None, format_: str | None, budget: Budget
) -> tuple[History, str, dict[str, Any]]:
    """Read a history from a file, a pipe or standard input. Return it with its model and its header.

    Without `model`, the first line of the history must name one.
    """
    from cluster.testing.check.formats.detect import Format, read_history
    from cluster.testing.check.formats.read_json import header_of, model_of

    file_format = None if format_ is None else Format(format_)

    def read(stream: BufferedReader) -> tuple[History, str, dict[str, Any]]:
        # `peek` consumes nothing, so `read_history` gets the first line too, even from a pipe.
        header = header_of(stream.peek())
        model_name = model or model_of(stream.peek())
        # Only --model may name a FILE.py: a history alone must not make raftdeck run code.
        if model is None and is_file(model_name):
            text = f"a workload of your own wrote this history; to run it, add --model {model_name}"
            raise CommandError(Exit.USAGE, printable(text))
        if model_name is None or (model is None and model_name not in MODELS):
            raise CommandError(
                Exit.USAGE, f"the data type is unknown; add --model {'|'.join(MODELS)}"
            )
        return read_history(stream, file_format, budget), model_name, header

    try:
        if str(file) == "-":
            return read(cast("BufferedReader", sys.stdin.buffer))
        if file.is_char_device():
            raise CommandError(
                Exit.USAGE, f"{file}: this is a device; give a file, or - for standard input"
            )
        with file.open("rb") as stream:
            return read(stream)
    except FileNotFoundError:
        raise CommandError(Exit.USAGE, f"{file}: no such file") from None
    except OSError as error:
        raise CommandError(Exit.UNFIT, f"{file}: cannot be read: {error.strerror}") from None


def _counts(history: History) -> dict[str, int]:
    """Count the operations of a history by their outcome."""
    from cluster.testing.check.history import Status

    return {
        "all": len(history.operations),
        "ok": history.count(Status.OK),
        "failed": history.count(Status.FAIL),
        "unknown": history.count(Status.INFO),  # Jepsen calls an unknown outcome "info"
    }


def _check_run(directory: Path, budget: Budget, html: Path | None, *, as_json: bool) -> int:
    """Check a run of `raftdeck test` again, without changing its files. Return the exit code."""
    from cluster.testing.chaos.report.files import page
    from cluster.testing.chaos.report.result import judge_directory
    from cluster.testing.check.budget import OutOfBudgetError

    try:
        with budget.enforced():
            result = judge_directory(directory, budget)
        if html is not None:
            write_output(html, REPORT, page(result), tell=note)
    except OutOfBudgetError as error:
        raise CommandError(Exit.UNKNOWN, f"unknown: {error}") from None
    except OSError as error:
        raise CommandError(Exit.UNFIT, f"{directory}: cannot be read: {error.strerror}") from None
    if as_json:
        print_json(result.document())
    else:
        click.echo(f"{result.verdict}  {directory}")
        _print_checks(result.document())
    return int(result.verdict.exit_code)


def _check_logs(directory: Path, budget: Budget, html: Path | None, *, as_json: bool) -> int:
    """Check the logs and stores in a data directory, and print the result. Return the exit code."""
    from cluster.operate.stores import check_stores, runs_without_syncs
    from cluster.testing.check.budget import OutOfBudgetError
    from cluster.testing.check.finding import Judgement, Verdict, worst
    from cluster.testing.check.fsck import check_directory
    from cluster.testing.check.history import History
    from cluster.testing.check.judge import undecided

    budget.doing = lambda: f"checking the logs in {directory}"
    warnings: list[str] = []
    try:
        with budget.enforced():
            # With syncs off, the files may lag: an entry that they lack may still be in memory.
            findings = check_directory(directory, lagging=runs_without_syncs(directory))
            findings += check_stores(directory, warnings.append)
    except OutOfBudgetError as error:
        findings = [*undecided(str(error)).findings]
    except OSError as error:
        raise CommandError(Exit.UNFIT, f"{directory}: cannot be read: {error.strerror}") from None
    if not findings:
        raise CommandError(
            Exit.USAGE, f"{directory}: contains no node's log; give a data directory, or a history"
        )
    verdict = worst(findings)
    document: dict[str, Any] = {
        "schema": CHECK_SCHEMA,
        "file": str(directory),
        "model": "logs",
        "verdict": verdict.value,
        "checks": [finding.document() for finding in findings],
        "warnings": warnings,
    }
    if html is not None:
        document["html"] = _draw(html, directory.name, History(), Judgement(list(findings)), budget)
    if as_json:
        print_json(document)
    else:
        click.echo(f"{verdict.value}  {directory}")
        _print_checks(document)
        if failed := [finding.judge for finding in findings if finding.verdict is Verdict.FAIL]:
            note(f"failed: {', '.join(failed)}")
    for warning in warnings:
        note(f"note: {warning}")
    return int(verdict.exit_code)


def _export(
    history: History, kind: str, path: Path, model: str, budget: Budget, *, level: str | None
) -> None:
    """Write a history in the format `kind`, with its consistency `level`. After an error, no partial file remains."""
    from cluster.testing.check.formats.exports import export_history

    budget.doing = lambda: f"writing {path}"
    with open_output(path, HISTORY, tell=note) as file:
        count = export_history(history, kind, text_of(file), model, consistency=level)
    note(f"{count:,} lines: {path}")


def _draw(
    path: Path, name: str, history: History, judgement: Judgement, budget: Budget
) -> str | None:
    """Write an HTML page that shows the failure, and return its path; None if no page was written.

    The verdict stands even if no time or memory is left for the page.
    """
    from cluster.testing.check.budget import OutOfBudgetError
    from cluster.testing.check.finding import Verdict
    from cluster.testing.check.report.page import history_page

    if judgement.verdict is not Verdict.FAIL:
        note(f"nothing to draw: {judgement.verdict.value}")
        return None
    budget.doing = lambda: f"drawing {path}"
    try:
        with budget.enforced():
            page = history_page(name, history, judgement)
    except OutOfBudgetError as error:
        note(f"no picture: {error}")
        return None
    write_output(path, REPORT, page, tell=note)
    note(f"drawn: {path}")
    return str(path)


def _print_verdict(document: dict[str, Any]) -> None:
    """Print the verdict of a history as text, with its operation counts and the result of each check."""
    counts = document["operations"]
    model = f"  ({document['model']})" if document["model"] else ""
    click.echo(printable(f"{document['verdict']}  {document['file']}{model}"))
    if counts is not None:
        click.echo(
            f"  {counts['all']:,} operations: {counts['ok']:,} ok, {counts['failed']:,} failed,"
            f" {counts['unknown']:,} of unknown outcome; {document['seconds']['all']:.2f} s"
        )
    _print_checks(document)


def _print_checks(document: dict[str, Any]) -> None:
    """Print the `statement` of what a run tested, if there is one, and then the result of each check."""
    for line in document.get("statement", ()):
        click.echo(fitted(f"  {printable(line)}"))
    for found in document["checks"]:
        headline = f"  {found['name']}: {found['verdict']}: {found['reason']}"
        for text in (headline, *(f"    {line}" for line in found["lines"])):
            # Indent after each line break, so that text quoted from a history cannot look like a verdict.
            click.echo(fitted(printable(text, keep="\n\t").replace("\n", "\n    ")))
