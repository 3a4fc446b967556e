"""One crash test, from the setup to the report."""

from __future__ import annotations

import errno
import os
import shlex
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cluster.chaos.command.plan import check_command
from cluster.chaos.crash.checker import Checker, set_up
from cluster.chaos.crash.context import (
    Context,
    Progress,
)
from cluster.chaos.crash.cuts import CUTS, PowerCuts
from cluster.chaos.crash.plan import Plan, describe
from cluster.chaos.crash.record import CrashRecord
from cluster.chaos.crash.scratch import Scratch
from cluster.chaos.evidence import Evidence, new_directory
from cluster.chaos.report import conclude
from cluster.chaos.result import RunResult
from cluster.chaos.scenario import Scenario
from cluster.check.verdict import Finding, Verdict
from cluster.system.exits import UnfitEnvironmentError, UnsupportedFaultError, UsageError
from cluster.system.text import printable
from node.disk.panel import DoubtError
from node.disk.support import refusal
from node.disk.tree import CopyError, remove

_NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
_TITLE: Final = "raftdeck cut the power under the program, and ran the check on what was left."


def run_crash_test(
    plan: Plan, seed: int, out: Path, show: Callable[[Progress], None] = lambda _: None
) -> RunResult:
    """Run a crash test, and write its report into a new directory below `out`.

    Raises `CommandError`, and KeyboardInterrupt. Then no directory is left.
    """
    if reason := refusal():
        raise UnsupportedFaultError(f"crash-test cannot cut the power here: {reason}")
    if not plan.command:
        raise UsageError("name a program after --, as in: --check ./verify.sh -- python save.py")
    if isinstance(plan.check, str) and not plan.check.strip():
        raise UsageError(
            "name a check that judges the files after each cut, as in: --check ./verify.sh"
        )
    directory = new_directory(out, plan.name, seed)
    try:
        with Scratch() as scratch:
            _CrashTest(plan, seed, scratch, directory, show).run()
        return conclude(directory)
    except BaseException as error:
        remove(directory)
        if isinstance(error, OSError) and error.errno in _NO_SPACE:
            advice = "free some space, or choose other places with TMPDIR and --out"
            raise UnfitEnvironmentError(f"{error.strerror}; {advice}") from None
        raise


class _CrashTest:
    def __init__(
        self,
        plan: Plan,
        seed: int,
        scratch: Scratch,
        directory: Path,
        show: Callable[[Progress], None],
    ) -> None:
        self._plan, self._seed, self._scratch = plan, seed, scratch
        self._directory, self._show = directory, show
        self._began = time.monotonic()
        self._record = CrashRecord(
            list(map(printable, plan.command)),
            describe(plan.setup),
            describe(plan.check),
            plan.model,
        )
        self._evidence = Evidence(Scenario(_TITLE, name=plan.name), seed, crash=self._record)
        self._evidence.began_unix_ms = round(1000 * time.time())
        self._found, self._notes = self._evidence.found, self._evidence.notes

    @property
    def _elapsed_s(self) -> float:
        return time.monotonic() - self._began

    def run(self) -> None:
        """Run the test, and save its evidence."""
        plan, scratch = self._plan, self._scratch
        set_up(plan.setup, scratch, plan.limit_s)
        program = scratch.scripts.in_words(plan.command)[0]
        if os.sep not in program or not os.access(scratch.directory / program, os.X_OK):
            check_command(plan.command)
        checker = Checker(plan.check, scratch)
        context = Context(
            plan, self._seed, scratch, self._directory, self._record, self._show, self._began,
            self._found, self._notes,
        )  # fmt: skip
        try:
            PowerCuts(context).run(checker)
        except DoubtError as error:
            reason = f"raftdeck cannot tell what was synced: {error}"
            self._found[:] = [Finding(CUTS, Verdict.UNKNOWN, reason)]
        except CopyError as error:
            if error.errno in _NO_SPACE:
                raise
            reason = f"raftdeck cannot make a true copy of the directory: {error.strerror}"
            self._found[:] = [Finding(CUTS, Verdict.UNKNOWN, reason)]
        self._evidence.seconds = self._elapsed_s
        self._evidence.save(self._directory)
        self._save_recipe()

    def _save_recipe(self) -> None:
        if (words := self._plan.arguments(self._seed)) is None:
            return
        script = self._directory / "repro.sh"
        script.write_text(
            f"#!/bin/sh\n# Runs the whole crash test again.\ncd {shlex.quote(str(self._scratch.home))} || exit\n"
            f'exec raftdeck crash-test "$@" {shlex.join(words)}\n',
            encoding="utf-8",
            errors="surrogateescape",
        )
        script.chmod(0o755)
