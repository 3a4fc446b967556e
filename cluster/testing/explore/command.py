"""`raftdeck run --explore`: the block is a user's command or service, between a setup and a check."""

import tempfile
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.common.text.masking import masked
from cluster.emulator.explored_block import BlockSettings
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.command import judges
from cluster.testing.chaos.evidence.record import CommandRecord, new_directory
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.play.run import Run
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.explore.exploration import Exploration, first_run_s
from cluster.testing.explore.shell import Shell, open_shell
from cluster.testing.explore.until import await_condition
from cluster.testing.kinds.built_in.pool import ClusterPool
from cluster.testing.service.copy import Program
from cluster.testing.service.runner import ServiceRunner
from cluster.testing.service.service import SERVICE, ServiceError
from wal.common.system.clock import monotonic

_HINT_S: Final = 20.0
_LAST_LINES: Final = 5

type _Block = AbstractContextManager[None]


class _Limits(NamedTuple):
    """How long the command or service of a run may work, and its setup or check."""

    program_s: float
    script_s: float


@dataclass(frozen=True, slots=True)
class ExploredCommand:
    """A command, and the lines of the shell around it. They may be empty."""

    plan: Plan
    setup: str
    check: str
    settings: BlockSettings
    until: str = ""
    """It makes the command a service."""
    copies: int = 1

    def explore(self, exploration: Exploration, seed: int, out: Path, repeat: str) -> RunResult:
        """Run until the exploration is over. Raises `CommandError`, and KeyboardInterrupt after a signal."""
        directory = new_directory(out, self.plan.scenario.name, seed)
        with (
            tempfile.TemporaryDirectory(prefix="cluster-", dir=out) as data,
            ClusterPool(Path(data)) as pool,
        ):
            while True:
                spec, evidence = self.plan.spec(seed, directory), self.plan.evidence(seed)
                evidence.client, evidence.repeat = CommandRecord(masked(self.plan.command)), repeat
                with (
                    pool.lend(spec, None, evidence) as cluster,
                    Run(cluster, evidence, directory, prelude_ms=0) as run,
                ):
                    with open_shell(cluster, run, directory) as shell, run.observing():
                        evidence.found[:0] = [self._judged(shell, exploration, cluster, run)]
                    run.finish(checks_data=not exploration.is_repeating)
                problems = exploration.problems_of(conclude(directory))
                for one in (x for x in problems if x.verdict is Verdict.UNKNOWN):
                    exploration.doubt(f"{one.judge}: {one.reason}")
                for one in (x for x in problems if x.verdict is Verdict.FAIL):
                    exploration.fail(_cause(one))
                if not exploration.has_next():
                    break
                exploration.advance()
                directory = new_directory(out, self.plan.scenario.name, seed)
        result = exploration.conclude()
        assert result is not None
        return result

    def _judged(
        self, shell: Shell, exploration: Exploration, cluster: LocalCluster, run: Run
    ) -> Finding:
        """Run the setup, the command and the check."""
        record, limits = run.evidence.client, self._limits(exploration)
        assert record is not None
        if (
            self.setup
            and (ending := shell.run(["sh", "-c", self.setup], limits.script_s)).code != 0
        ):
            last = "".join(f"\n{line}" for _, line in record.output[-_LAST_LINES:])
            raise UsageError(
                f"--setup {judges.describe(ending)}; it must succeed in every run{last}"
            )
        shell.printed.write_bytes(b"")
        services = ServiceRunner(cluster, run)
        block = exploration.block(cluster, run, services, self.settings)
        if self.until:
            finding = self._judged_service(shell, block, services, limits)
        else:
            finding = self._judged_command(shell, block, exploration, limits)
        record.connected_s = exploration.first_request_s
        # The terminal has not shown the output.
        lines = (f"  {line}" for line in finding.lines)
        return finding.changed(reason="\n".join([finding.reason, *lines]), lines=[])

    def _limits(self, exploration: Exploration) -> _Limits:
        limit_s = self.plan.limit_s
        if exploration.is_repeating:
            limit_s = exploration.hang_s or limit_s
        elif not exploration.has_fault:
            return _Limits(first_run_s(limit_s), limit_s)
        return _Limits(limit_s, limit_s)

    def _judged_command(
        self, shell: Shell, block: _Block, exploration: Exploration, limits: _Limits
    ) -> Finding:
        """Under a fault, the check decides whether the command may give up."""
        record = shell.owner.evidence.client
        assert record is not None
        is_first, earlier = (
            not (exploration.is_repeating or exploration.has_fault),
            len(record.output),
        )
        hint = _hint_of_service(exploration) if is_first else lambda: None
        with block:
            ending = shell.run(self.plan.command, limits.program_s, meanwhile=hint)
        record.ended_s, record.exit_code = round(shell.owner.now(), 3), ending.code
        output = record.output[earlier:][-_LAST_LINES:]
        finding = judges.judge_ending(ending, replace(record, output=output))
        if is_first and ending.is_late:
            reason = (
                f"it did not exit within {limits.program_s:g} s. If it is a service, say with --until when its"
                " work is done; otherwise raise --time-limit"
            )
            exploration.give_up()
            return Finding(
                judges.COMMAND, Verdict.UNKNOWN, reason, finding.lines, topic=Topic.COMMAND
            )
        may_give_up = exploration.is_disturbed and not ending.problem
        if not self.check or not (finding.verdict is Verdict.PASS or may_give_up):
            return finding
        finding = self._checked(shell, limits.script_s, {"RAFTDECK_EXIT_CODE": str(ending.code)})
        finding.reason += f", after the command {judges.describe(ending)}"
        if ending.code and output and finding.lines:
            finding.reason += f" ({output[-1][1].strip()})"
        elif ending.code and finding.verdict is Verdict.FAIL:
            finding.lines = [line for _, line in output]
        return finding

    def _judged_service(
        self, shell: Shell, block: _Block, services: ServiceRunner, limits: _Limits
    ) -> Finding:
        record = shell.owner.evidence.client
        assert record is not None
        program = Program(self.plan.command, shell.environment, shell.printed)
        try:
            with block, services.running(program, self.copies) as service:
                await_condition(shell, self.until, service, limits.program_s)
        except ServiceError as error:
            reason, *lines = str(error).split("\n")
            return Finding(SERVICE, Verdict.FAIL, reason, lines, topic=Topic.COMMAND)
        finally:
            record.ended_s = round(shell.owner.now(), 3)
        if self.check:
            return self._checked(shell, limits.script_s, {})
        return Finding(SERVICE, Verdict.PASS, "it reached --until", topic=Topic.COMMAND)

    def _checked(self, shell: Shell, limit_s: float, variables: dict[str, str]) -> Finding:
        """Run the check. A failure has the last lines of its output."""
        record = shell.owner.evidence.client
        assert record is not None
        ending = shell.run(["sh", "-c", self.check], limit_s, shell.printed_so_far(), variables)
        output = [line for line in record.output if line[0] >= record.ended_s][-_LAST_LINES:]
        finding = judges.judge_ending(ending, replace(record, output=output))
        return finding.changed(judge="the check").with_facts(at_s=round(shell.owner.now(), 3))


def _hint_of_service(exploration: Exploration) -> Callable[[], None]:
    """Return a function that tells once, if the command runs long, how to explore a service."""
    due_at: list[float] = [monotonic() + _HINT_S]

    def hint() -> None:
        if due_at and monotonic() > due_at[0]:
            due_at.clear()
            exploration.tell("the command has not exited yet; a service needs --until")

    return hint


def _cause(finding: Finding) -> str:
    """Return how a run has ended, with the last line of its output."""
    first, *output = finding.reason.splitlines()
    return ": ".join([finding.judge, first, *(line.strip() for line in output[-1:])])
