"""Takes the measurements for `claims --run` and scripts/performance.py.

A run (`Run`) is a raftdeck command whose results decide some claims. A `Measurement` holds the rows of its JSON
output, with facts about the machine. A quick run is a shortened one, which gives results but no verdicts.
"""

import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from cluster.bench.children import wait_or_kill
from cluster.bench.claims.claims import (
    EDITION,
    ClaimVerdict,
    Measurement,
    Run,
    encode_results,
    judge,
    rows_of,
    table,
)
from cluster.bench.report import machine
from cluster.common.exits import CommandError, Exit
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import CLAIM_RESULTS
from cluster.emulator.supervisor.children.environment import module_environment
from wal.common.installation import PREFIX

PROGRAM: Final = (sys.executable, "-P", "-m", f"{PREFIX}dashboard.cli.main")
COMMAND_S_MAX: Final = 3_600.0
"""The longest command takes ten minutes on a quiet machine."""
CLEAN_UP_S_MAX: Final = 60.0
_WITHOUT_FILES: Final = ("sim", "check", "peers")
"""Benches that have no `--data`."""


@dataclass(frozen=True, slots=True)
class Runner:
    """Runs raftdeck commands in the scratch `directory`, and prints their progress with `say`.

    `commit` is the measured Git commit. The caller reads it once, because writing results modifies the checkout.
    """

    directory: Path
    commit: str | None
    quick: bool
    say: Callable[[str], None]
    program: Sequence[str] = PROGRAM
    facts: Mapping[str, float] = field(default_factory=dict)
    """Further facts to store in each measurement, beside those of the machine."""

    def measure(self, run: Run) -> Measurement:
        """Run the command of `run`, and return its measurement. Raises `CommandError`.

        Its optional flags need other products. If the machine lacks one (`Exit.UNFIT`), repeat it without them.
        """
        quick = self.quick and bool(run.quick)
        # [1:] drops the word "raftdeck".
        words = run.command.split()[1:] + (run.quick.split() if quick else [])
        if run.optional:
            try:
                return self._measure(words + run.optional.split(), quick=quick)
            except CommandError as error:
                if error.exit_code is not Exit.UNFIT:
                    raise
        return self._measure(words, quick=quick)

    def _measure(self, words: list[str], *, quick: bool) -> Measurement:
        """Run `raftdeck WORDS --json`, and return its rows with the machine's facts. Raises `CommandError`."""
        command = " ".join(("raftdeck", *words))
        self.say(f"  $ {command}")
        facts = {**machine(self.directory), **self.facts, "quick": quick}
        began = time.monotonic()
        takes_data_option = words[0] != "test" and words[1] not in _WITHOUT_FILES
        data_option = ["--data", str(self.directory)] if takes_data_option else []
        code, output, last_line = self._call([*words, *data_option, "--json"])
        try:
            document = json.loads(output)
        except ValueError:
            text = f"`{command}` ended with code {code}, and printed no result. {last_line}"
            raise CommandError(Exit.UNFIT if code == Exit.UNFIT else Exit.UNKNOWN, text) from None
        if document.get("verdict") == "unknown":
            raise CommandError(Exit.UNKNOWN, f"`{command}` could not check its run; run it again.")
        # Only a bench's report has "ratios". A failed scenario is a valid result, which may refute a claim.
        if code == Exit.FAILED and "ratios" in document:
            text = f"`{command}` found a wrong result, so its measurements do not count; run it to see the failed check."
            raise CommandError(Exit.FAILED, text)
        load_before_and_after = facts.pop("load_before"), round(os.getloadavg()[0], 2)
        today = datetime.now(UTC).date().isoformat()
        seconds = round(time.monotonic() - began, 1)
        rows = rows_of(document)
        return Measurement(
            command, today, self.commit, seconds, load_before_and_after, facts, rows, EDITION
        )

    def _call(self, words: list[str]) -> tuple[int, bytes, str]:
        """Run raftdeck, and pass on its stderr as progress. Return the exit code, stdout, and the last line of stderr."""
        with tempfile.TemporaryFile(dir=self.directory) as output:
            # With its own process group, the child gets one signal at a Ctrl-C: ours.
            child = subprocess.Popen(
                [*self.program, *words],
                cwd=self.directory,
                env=module_environment(),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.PIPE,
                process_group=0,
            )
            timer = threading.Timer(COMMAND_S_MAX, _end, [child])
            last_line = ""
            assert child.stderr is not None
            try:
                timer.start()
                for raw in child.stderr:
                    last_line = raw.decode(errors="replace").strip()
                    self.say(f"    {last_line}")
                child.wait()
            finally:
                timer.cancel()
                _end(child)
                child.stderr.close()
            output.seek(0)
            return child.returncode, output.read(), last_line


def _end(child: subprocess.Popen[bytes]) -> None:
    """Send SIGTERM, so that the command stops its nodes and removes its files. Kill it if that takes too long."""
    child.terminate()
    wait_or_kill(child, CLEAN_UP_S_MAX)


def lost_claims(name: str, old: Measurement, new: Measurement) -> list[str]:
    """Return the claims of run `name` that the old measurement decides and the new one does not.

    A full measurement may always replace a quick one, so then none counts as lost.
    """
    if old.is_quick and not new.is_quick:
        return []
    return [
        claim.name
        for claim in table().claim
        if claim.run == name
        and judge(claim, new).verdict is ClaimVerdict.NOT_MEASURED
        and judge(claim, old).verdict is not ClaimVerdict.NOT_MEASURED
    ]


def _why_keep_old(name: str, old: Measurement, new: Measurement) -> str:
    """Return why the stored measurement of a run is better than the new one; empty if it is not."""
    if lost := lost_claims(name, old, new):
        return f"this run lacks: {', '.join(lost)}"
    if new.is_quick and not old.is_quick:
        return "that run was a full one"
    if new.lacks_disk and not old.lacks_disk:
        return "that run used a disk"
    return ""


def measure_all(
    runner: Runner, wanted: Mapping[str, Run], stored: dict[str, Measurement], out: Path | None
) -> tuple[dict[str, Measurement], dict[str, str]]:
    """Measure each wanted run. Return the new measurements and the errors of failed runs, both by the run's name.

    A new measurement also goes into `stored` and the file `out`, unless the stored one is better.
    """
    runs = {}
    failures = {}
    for number, (name, run) in enumerate(wanted.items(), 1):
        runner.say(f"[{number}/{len(wanted)}] {name}")
        try:
            runs[name] = runner.measure(run)
        except CommandError as error:
            failures[name] = str(error)
            kept = f" {out} keeps the earlier result." if name in stored else ""
            runner.say(f"  not measured: {error}{kept}")
            continue
        if name in stored and (reason := _why_keep_old(name, stored[name], runs[name])):
            runner.say(f"  {out} keeps the earlier result, because {reason}")
            continue
        stored[name] = runs[name]
        if out:
            write_output(out, CLAIM_RESULTS, encode_results(stored))
    return runs, failures
