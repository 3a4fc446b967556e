"""Measure the verdicts of `raftdeck test` on servers that are known to be wrong or right.

    python -m tests.planted.verdicts [ROW ...] [--seeds 1 2] [--jobs 4] [--out DIR] [--write]

A wrong server must fail in four of five runs and pass in none, a right one must pass in all, and an untestable one
must pass in none. Each result is kept in DIR, so the same command continues a measurement that was stopped, as long
as the product and the servers are unchanged. The exit code is 0 if all is met, 1 if a row misses its target, and 3 if
a server is not installed.
"""

import argparse
import fnmatch
import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.planted.verdict_rows import RIGHT, ROWS, UNTESTABLE, WRONG
from tests.support.paths import ROOT

STAND_INS, EXAMPLES = ROOT / "tests/planted/servers", ROOT / "docs/examples/findings"
PAGE = ROOT / "docs/how-to/findings.md"
TABLE = re.compile(r"^\| row \| server \|.*\n(?:\|.*\n)+", re.M)
TRUTHS = (WRONG, UNTESTABLE, RIGHT)
LABELS = {WRONG: "buggy", UNTESTABLE: "untestable", RIGHT: "correct"}
SEEDS = (1, 2, 3, 4, 5)
RUN_S_MAX = 600
"""Ten times the default length. A run that takes longer has no verdict."""
VERDICTS = {0: "pass", 1: "fail", 3: "unknown"}
NEEDS = {
    "ZooKeeper": ("java", "kazoo", "ZOOKEEPER_HOME"),
    "etcd": ("etcd", "etcd3gw", None),
    "MongoDB": ("mongod", "pymongo", None),
    "Valkey": ("valkey-server", "valkey", None),
    "NATS": ("nats-server", "nats", None),
    "Kafka": ("java", "kafka", "KAFKA_HOME"),
    "PostgreSQL": ("postgres", "psycopg", None),
}
"""The program on PATH, the library of the python3 there, and the variable that names the server's directory."""


def on(system, *values):
    """Return the parameters of a test that runs this real server, with markers for what it needs."""
    marks = [pytest.mark.unprivileged] if system == "PostgreSQL" else []
    if system:
        tool = {"ZooKeeper": "zookeeper", "NATS": "nats-2.14"}.get(system, NEEDS[system][0])
        marks.append(pytest.mark.needs(tool, "clients"))
    return pytest.param(*values, marks=marks)


def missing(system):
    """Return what a real server lacks on this machine, or None."""
    program, library, variable = NEEDS[system]
    if not shutil.which(program):
        return f"{program} is not on PATH"
    if variable and not os.environ.get(variable):
        return f"{variable} is not set"
    if subprocess.run(
        ["python3", "-c", f"import {library}"], capture_output=True, check=False
    ).returncode:
        return f"{shutil.which('python3')} lacks {library}"
    if system == "PostgreSQL" and os.geteuid() == 0:
        return "PostgreSQL refuses to run as root"
    return None


def fingerprint(checkout):
    """Return a digest of all that a result depends on."""
    folders = [checkout / name for name in ("wal", "node", "cluster", "dashboard")]
    digest = hashlib.sha256(repr([row.words for row in ROWS.values()]).encode())
    for folder in (*folders, STAND_INS, EXAMPLES):
        for path in sorted(x for x in folder.rglob("*") if x.suffix in (".py", ".toml")):
            digest.update(path.read_bytes())
    return digest.hexdigest()[:8]


def copy_examples(home):
    """Return a copy of the findings' directory, with ZooKeeper's recipe and jars above it."""
    shutil.copy(EXAMPLES.parent / "zookeeper.toml", home)
    if zookeeper := os.environ.get("ZOOKEEPER_HOME"):
        (home / "lib").symlink_to(Path(zookeeper, "lib").resolve())
    return shutil.copytree(EXAMPLES, home / "findings")


def play(row, seed, out, *, checkout=ROOT, options=()):
    """Run one row with one seed, and return the verdict. `out` gets the output and the run's directory."""
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir(parents=True)
    command = [checkout / ".venv/bin/raftdeck", "test", "--seed", str(seed), "--out", out, *options]
    if row.system:
        command += ["--client-python", shutil.which("python3")]
    with tempfile.TemporaryDirectory(prefix="rd") as home, (out / "output.txt").open("w") as output:
        work = copy_examples(Path(home)) if row.system else STAND_INS
        own = dict.fromkeys(("XDG_RUNTIME_DIR", "XDG_STATE_HOME", "TMPDIR"), home)
        with subprocess.Popen(
            [*command, *shlex.split(row.words)],
            cwd=work,
            env=os.environ | own | {"STAND_IN_PYTHON": sys.executable},
            stdout=output,
            stderr=subprocess.STDOUT,
        ) as process:
            try:
                return VERDICTS.get(process.wait(RUN_S_MAX), "error")
            except subprocess.TimeoutExpired:
                stop(process)
                return "endless"


def stop(process):
    process.terminate()
    try:
        process.wait(60)
    except subprocess.TimeoutExpired:
        process.kill()


def measure(row, seed, folder, checkout):
    """Return the kept verdict of a run, or play it. A run that ends without a verdict is played again next time."""
    out = folder / f"{row.name}-{seed}"
    if (kept := out / "verdict.txt").exists():
        return kept.read_text("utf-8")
    began_s = time.monotonic()
    verdict = play(row, seed, out, checkout=checkout)
    if verdict != "error":
        kept.write_text(verdict, "utf-8")
    print(f"{verdict:8}{row.truth:11}{time.monotonic() - began_s:4.0f} s  {out}", flush=True)
    return verdict


def meets_target(truth, verdicts):
    counts = Counter(verdicts)
    if not verdicts or counts.keys() - VERDICTS.values():
        return False
    if truth == RIGHT:
        return counts["pass"] == len(verdicts)
    return not counts["pass"] and (truth == UNTESTABLE or 5 * counts["fail"] >= 4 * len(verdicts))


def table(results, lacking):
    """Return the table of the manual. `results` has the verdicts of each row, and `lacking` says why a system has none."""
    lines = ["| row | server | is | fail | unknown | pass | target |", "|---" * 7 + "|"]
    for truth in TRUTHS:
        for row in (ROWS[name] for name in results if ROWS[name].truth == truth):
            verdicts = results[row.name]
            what = f"{row.system}: {row.what}" if row.system else row.what
            what += f" ([report]({row.report}))" if row.report else ""
            counts = " | ".join(str(verdicts.count(x)) for x in ("fail", "unknown", "pass"))
            target = "met" if meets_target(truth, verdicts) else "**missed**"
            if target == "met" and len(verdicts) < len(SEEDS):
                target = f"met so far; seeds not run: {len(SEEDS) - len(verdicts)}"
            if others := sum(x not in VERDICTS.values() for x in verdicts):
                target += f": {others} without a verdict"
            if row.system in lacking:
                target = f"**not run**: {lacking[row.system]}"
            lines.append(f"| `{row.name}` | {what} | {LABELS[truth]} | {counts} | {target} |")
    return "\n".join(lines) + "\n"


def renewed(page, results):
    """Return the page with the rows that have verdicts. The other rows keep their lines."""
    new = table({name: x for name, x in results.items() if x}, {}).splitlines(keepends=True)
    old = TABLE.search(page)[0].splitlines(keepends=True)
    lines = {line.split("`")[1]: line for line in old[2:] + new[2:]}
    names = sorted(ROWS, key=lambda name: TRUTHS.index(ROWS[name].truth))
    return TABLE.sub(lambda _: "".join(new[:2] + [lines.get(x, "") for x in names]), page)


def choose(patterns):
    def fits(row, pattern):
        groups = (row.truth, "real" if row.system else "stand-ins")
        return pattern in groups or fnmatch.fnmatchcase(row.name, pattern)

    for pattern in patterns:
        if not any(fits(row, pattern) for row in ROWS.values()):
            raise ValueError(f"no row is called {pattern}; there are {', '.join(ROWS)}")
    return [row for row in ROWS.values() if not patterns or any(fits(row, x) for x in patterns)]


def main(words=None):
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add = parser.add_argument
    add(
        "rows", nargs="*", help="names, patterns, wrong, right, untestable, real or stand-ins [all]"
    )
    add("--seeds", nargs="+", type=int, default=SEEDS)
    add("--jobs", type=int, default=4, help="runs at a time [4]")
    add("--out", type=Path, default=ROOT / "build/verdicts", help="[build/verdicts]")
    add("--checkout", type=Path, default=ROOT, help="measure the raftdeck in this checkout's .venv")
    add("--write", action="store_true", help=f"renew the measured rows in {PAGE.relative_to(ROOT)}")
    asked = parser.parse_args(words)
    if asked.write and len(set(asked.seeds)) < len(SEEDS):
        parser.error("--write needs five seeds")
    try:
        rows = choose(asked.rows)
    except ValueError as error:
        parser.error(str(error))
    lacking = {x: why for x in {row.system for row in rows} - {""} if (why := missing(x))}
    checkout = asked.checkout.resolve()
    folder = asked.out.resolve() / fingerprint(checkout)
    results = {row.name: [] for row in rows}
    runs = [
        (x, seed) for seed in dict.fromkeys(asked.seeds) for x in rows if x.system not in lacking
    ]
    with ThreadPoolExecutor(asked.jobs) as pool:
        verdicts = pool.map(lambda run: measure(*run, folder, checkout), runs)
        for (row, _), verdict in zip(runs, verdicts, strict=True):
            results[row.name].append(verdict)
    print(table(results, lacking))
    if asked.write:
        PAGE.write_text(renewed(PAGE.read_text("utf-8"), results), "utf-8")
    if any(not meets_target(ROWS[name].truth, x) for name, x in results.items() if x):
        return 1
    return 3 if lacking else 0


if __name__ == "__main__":
    sys.exit(main())
