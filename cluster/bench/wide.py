"""`bench wide`: what commands and public classes cost at a usual size, and at ten times that.

The cases are shell commands in `wide.toml`. They use only raftdeck's commands and public names, so they run on any
version: `--python` selects the installation. Each part gets a new directory and a new cluster for each size.

A case runs once, and counts CPU time, which other load changes much less than elapsed time.
"""

import contextlib
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple, override

import psutil

from cluster.bench.children import STOP_TIMEOUT_S, ChildError, wait_or_kill
from cluster.bench.clusters import peer_spec
from cluster.bench.harness import Bench, Needs, Results, Row, Say, temporary
from cluster.bench.page import Section
from cluster.bench.peers.etcd import newest_etcd
from cluster.bench.peers.side import Product
from cluster.bench.report import BenchReport, limit, quotient, required, rounded
from cluster.bench.start import NODES, await_put, scratch
from cluster.common.exits import CommandError, Exit
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.children.environment import module_environment
from cluster.kinds.server.layout import read_layout
from node.limits import MIB

GROWTH: Final = 10
_SIZES: Final = ("usual", "tenfold")
_COMMAND_TIMEOUT_S: Final = 600
_METER: Final = """
import os, sys
mute = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)]
_, status, used = os.wait4(os.posix_spawnp("sh", ["sh", "-ec", sys.argv[1]], os.environ, file_actions=mute), 0)
print(used.ru_utime + used.ru_stime, used.ru_maxrss * 1024)
sys.exit(status != 0)
"""
"""A child inherits the peak memory of its parent, so this small process starts the command."""
_FUNCTIONS: Final = """
raftdeck() { "$PYTHON" -P -m raftdeck "$@"; }
py() { "$PYTHON" -P -c "$PRELUDE$1"; }
"""


@dataclass(frozen=True, slots=True)
class Case:
    """One row of the table. `wide.toml` explains the fields."""

    run: str
    needs: str = ""
    tool: str = ""
    tool_run: str = ""
    tool_needs: str = ""


@dataclass(frozen=True, slots=True)
class Part:
    """Cases that share their input, and run in order."""

    size: int
    unit: str
    cases: Mapping[str, Case]
    setup: str = ""
    up: str | None = None
    beside_etcd: bool = False


class Cost(NamedTuple):
    """What one run has used. The memory is that of the largest process."""

    cpu_s: float
    peak_mb: float
    cluster_cpu_s: float | None


def _read_table() -> tuple[str, dict[str, Part]]:
    document = tomllib.loads(Path(__file__).with_suffix(".toml").read_text("utf-8"))
    return document.pop("prelude"), {
        name: Part(**part | {"cases": {what: Case(**x) for what, x in part["cases"].items()}})
        for name, part in document.items()
    }


PRELUDE, PARTS = _read_table()


@dataclass(frozen=True, slots=True)
class Shell:
    """Runs commands in a directory. `supervisor` is the process id of their cluster's supervisor."""

    directory: Path
    environment: Mapping[str, str]
    supervisor: int | None = None

    def cost(self, command: str) -> Cost:
        """Run a command without its output. Raises `ChildError`."""
        before_s = self._cluster_cpu_s()
        cpu_s, peak_bytes = self._run(
            sys.executable, "-IS", "-c", _METER, _FUNCTIONS + command
        ).split()
        cluster_s = self._cluster_cpu_s() - before_s if self.supervisor else None
        return Cost(float(cpu_s), int(peak_bytes) / 1e6, cluster_s)

    def output(self, command: str) -> str:
        """Run a command, and return its output. Raises `ChildError`."""
        return self._run("sh", "-ec", _FUNCTIONS + command)

    def has(self, programs: str) -> bool:
        """Tell whether all of these programs are installed."""
        return all(shutil.which(x, path=self.environment["PATH"]) for x in programs.split())

    def on_cluster(self, supervisor: int | None, **variables: str) -> Shell:
        """Return a shell whose costs include those of a cluster."""
        return Shell(self.directory, {**self.environment, **variables}, supervisor)

    def _run(self, *words: str) -> str:
        with subprocess.Popen(
            words,
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            errors="replace",
            start_new_session=True,
        ) as child:
            try:
                output, errors = child.communicate(timeout=_COMMAND_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                raise ChildError(f"it did not end within {_COMMAND_TIMEOUT_S} s") from None
            finally:
                if child.returncode is None:
                    os.killpg(child.pid, signal.SIGTERM)
                    wait_or_kill(child, STOP_TIMEOUT_S)
        if child.returncode:
            raise ChildError(errors.strip().rpartition("\n")[2] or "it failed without a message")
        return output

    def _cluster_cpu_s(self) -> float:
        if self.supervisor is None:
            return 0.0
        root, seconds = psutil.Process(self.supervisor), 0.0
        for process in (root, *root.children(recursive=True)):
            with contextlib.suppress(psutil.NoSuchProcess):  # its parent counts it now
                seconds += sum(process.cpu_times()[:4])
        return seconds


@dataclass(frozen=True, slots=True)
class WideBench(Bench):
    """The parts to run, a factor for their usual sizes, and the Python whose raftdeck is measured."""

    name = "wide"
    directory: Path
    parts: tuple[str, ...] = field(default_factory=lambda: tuple(PARTS))
    scale: float = 1.0
    python: Path | None = None

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        wants_etcd = any(PARTS[name].beside_etcd for name in self.parts)
        return Needs(2_048 * MIB, linux=True, has_servers=wants_etcd and newest_etcd() is not None)

    @override
    def measure(self, say: Say) -> Results:
        """No result has a goal, but every case must succeed."""
        facts = self._other_installation() if self.python else {}
        rows: list[Row] = []
        for name in dict.fromkeys(self.parts):
            part = PARTS[name]
            usual = max(1, round(part.size * self.scale))
            own: dict[str, Row] = {
                what: {
                    "section": "wide",
                    "part": name,
                    "case": what,
                    "size": usual,
                    "unit": part.unit,
                }
                for what in part.cases
            }
            for key, size in zip(_SIZES, (usual, GROWTH * usual), strict=True):
                say(f"{name}: {size:,} {part.unit}")
                with temporary(self.directory / name) as directory:
                    _measure_part(part, Shell(directory, self._environment(size)), own, key)
            rows += [row | {"growth": _growth(row)} for row in own.values()]
        failed = required(limit("failed_cases", sum("error" in row for row in rows), 0))
        return Results(rows, [failed], facts)

    def _other_installation(self) -> dict[str, str]:
        """Name what `python` runs. Raises `CommandError` unless that is raftdeck."""
        try:
            answer = Shell(self.directory, self._environment(1)).output("raftdeck --version")
        except ChildError as error:
            answer = str(error)
        if not (found := re.fullmatch(r"raftdeck (\S+)\n", answer)):
            raise CommandError(
                Exit.USAGE,
                f"--python {self.python} cannot run raftdeck: {answer.strip() or 'it printed no version'};"
                " pass the Python of an environment in which raftdeck is installed",
            )
        return {"measured_python": str(self.python), "measured_version": found[1]}

    def _environment(self, size: int) -> dict[str, str]:
        python = (self.python or Path(sys.executable)).absolute()
        environment = module_environment()
        if self.python:
            environment.pop("PYTHONPATH", None)
        programs = [str(x.parent) for x in (newest_etcd(), python) if x]
        path = os.pathsep.join([*programs, *os.get_exec_path()])
        return environment | {
            "PYTHON": str(python),
            "PRELUDE": PRELUDE,
            "N": str(size),
            "PATH": path,
        }


def _measure_part(part: Part, plain: Shell, rows: dict[str, Row], key: str) -> None:
    """Put the costs at one size into the field `key` of each row, and the tool's into `tool_KEY`."""

    def take(shell: Shell, row: Row, name: str, command: str) -> None:
        try:
            row[name] = {x: rounded(y, 3) for x, y in shell.cost(command)._asdict().items()}
        except ChildError as error:
            row["error"] = f"{name}: {error}"

    with _our_cluster(plain, part.up) as shell:
        shell.output(part.setup)
        for what, case in part.cases.items():
            if not shell.has(case.needs):
                rows[what]["note"] = f"{case.needs} is not installed"
                continue
            take(shell, rows[what], key, case.run)
            if key not in rows[what]:
                # Later cases may wait for what this one should have written.
                for later in list(rows)[list(rows).index(what) + 1 :]:
                    rows[later]["note"] = f"skipped after the failure of {what}"
                return
            if case.tool and shell.has(case.tool_needs):
                rows[what]["tool"] = case.tool
                take(shell, rows[what], f"tool_{key}", case.tool_run)
    if part.beside_etcd and (etcd := newest_etcd()):
        with _real_etcd(plain, etcd) as shell:
            for what, case in part.cases.items():
                if shell.has(case.needs):
                    rows[what]["tool"] = "etcd"
                    take(shell, rows[what], f"tool_{key}", case.run)


@contextlib.contextmanager
def _our_cluster(shell: Shell, flags: str | None) -> Iterator[Shell]:
    if flags is None:
        yield shell
        return
    name = f"bench-{secrets.token_hex(4)}"
    with scratch(shell.directory / "cluster"):
        up = f"raftdeck up --detach --json --nodes {NODES} --name {name} --data cluster {flags}"
        shell = shell.on_cluster(
            json.loads(shell.output(up))["supervisor_pid"], RAFTDECK_CLUSTER=name
        )
        addresses = {
            api.upper(): shell.output(f"raftdeck endpoints {api}").strip()
            for api in ("etcd", "kafka")
            if f"--{api}" in flags.split()
        }
        yield shell.on_cluster(shell.supervisor, **addresses)


@contextlib.contextmanager
def _real_etcd(shell: Shell, etcd: Path) -> Iterator[Shell]:
    spec = peer_spec(NODES, shell.directory)
    with LocalCluster.launch(spec, Product(etcd).direct(shell.directory)) as cluster:
        ports = [node["client"].inner for node in read_layout(spec.data_dir).values()]
        for port in ports:
            await_put(port)
        yield shell.on_cluster(
            cluster.supervisor_pid, ETCD=",".join(f"127.0.0.1:{x}" for x in ports)
        )


def _total_s(cost: Row | None) -> float | None:
    return None if cost is None else cost["cpu_s"] + (cost["cluster_cpu_s"] or 0)


def _growth(row: Mapping[str, Any], side: str = "") -> float | None:
    usual, tenfold = (_total_s(row.get(side + key)) for key in _SIZES)
    return rounded(quotient(tenfold, usual), 1)


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people: a table for each part."""
    text = (
        "Each pair is the cost at the usual size, and at ten times that. CPU and MB belong to the command, and"
        " include Python's start. GROWTH compares the CPU times of command and cluster together: 10 is linear."
        " An indented row is the usual tool for the case above it."
    )
    parts = groupby(report.rows, itemgetter("part"))
    return [
        Section("Commands and classes", [text]),
        *(_section(name, list(rows)) for name, rows in parts),
    ]


def _section(part: str, rows: Sequence[Mapping[str, Any]]) -> Section:
    fields = {"CPU s": ("cpu_s", 2), "CLUSTER s": ("cluster_cpu_s", 2), "PEAK MB": ("peak_mb", 0)}
    if all(row.get(key, {}).get("cluster_cpu_s") is None for row in rows for key in _SIZES):
        del fields["CLUSTER s"]

    def pair(row: Mapping[str, Any], side: str, name: str, digits: int) -> str:
        values = [row.get(side + key, {}).get(name) for key in _SIZES]
        if values == [None, None]:
            return "–"
        return " → ".join("–" if x is None else f"{x:.{digits}f}" for x in values)

    def line(title: str, row: Mapping[str, Any], side: str, growth: float | None) -> list[str]:
        pairs = (pair(row, side, name, digits) for name, digits in fields.values())
        return [title, *pairs, ("–" if growth is None else f"{growth:.1f}").rjust(len("GROWTH"))]

    lines = []
    for row in rows:
        lines.append(line(row["case"], row, "", row["growth"]))
        if "tool" in row:
            lines.append(line(f"  {row['tool']}", row, "tool_", _growth(row, "tool_")))
    size, unit = rows[0]["size"], rows[0]["unit"]
    notes = [f"{x['case']}: {note}." for x in rows if (note := x.get("error") or x.get("note"))]
    title = f"{part}: {size:,} → {GROWTH * size:,} {unit}"
    return Section(title, notes, ("CASE", *fields, "GROWTH"), lines)
