"""`raftdeck run --explore`: the block is a user's command, between a setup and a check."""

import contextlib
import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.text.masking import masked
from cluster.emulator.explored_block import BlockSettings
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.command import judges
from cluster.testing.chaos.command.orders import Ending
from cluster.testing.chaos.command.process import CommandProcess
from cluster.testing.chaos.command.run import environment_of, keep_output
from cluster.testing.chaos.command.streams import Streams
from cluster.testing.chaos.command.transcript import OUTPUT, Transcript
from cluster.testing.chaos.evidence.record import CommandRecord, new_directory
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.play.inspector import TICK_S
from cluster.testing.chaos.play.run import Run
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.explore.exploration import Exploration
from cluster.testing.kinds.built_in.pool import ClusterPool

_STDIN: Final = "stdin"
_LAST_LINES: Final = 5


@dataclass(frozen=True, slots=True)
class ExploredCommand:
    """A command, and the lines of the shell around it. They may be empty."""

    plan: Plan
    setup: str
    check: str
    settings: BlockSettings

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
                    with _shell(cluster, run, directory) as shell, run.observing():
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
        self, shell: _Shell, exploration: Exploration, cluster: LocalCluster, run: Run
    ) -> Finding:
        """Run the three commands. Under a fault, the check decides whether the command may give up."""
        record, limit_s = run.evidence.client, self.plan.limit_s
        if exploration.is_repeating:
            limit_s = exploration.hang_s or limit_s
        assert record is not None
        if self.setup and (ending := shell.run(["sh", "-c", self.setup], limit_s)).code != 0:
            last = "".join(f"\n{line}" for _, line in record.output[-_LAST_LINES:])
            raise UsageError(
                f"--setup {judges.describe(ending)}; it must succeed in every run{last}"
            )
        shell.printed.write_bytes(b"")
        with exploration.block(cluster, run, self.settings):
            ending = shell.run(self.plan.command, limit_s)
        record.ended_s, record.exit_code = round(run.now(), 3), ending.code
        record.connected_s = exploration.first_request_s
        finding = judges.judge_ending(ending, record)
        may_give_up = exploration.is_disturbed and not ending.problem
        if self.check and (finding.verdict is Verdict.PASS or may_give_up):
            variables = {"RAFTDECK_EXIT_CODE": str(ending.code)}
            # A copy, because the check's own output is appended to the original.
            stdin = shell.printed.copy(shell.printed.with_name(_STDIN))
            checked = shell.run(["sh", "-c", self.check], limit_s, stdin, variables)
            later = [x for x in record.output if x[0] >= record.ended_s]
            own = replace(record, output=later or record.output * bool(ending.code))
            finding = judges.judge_ending(checked, own).changed(judge="the check")
            finding = finding.with_facts(at_s=round(run.now(), 3))
            finding.reason += f", after the command {judges.describe(ending)}"
            if ending.code and later and (earlier := record.output[: -len(later)]):
                finding.reason += f" ({earlier[-1][1].strip()})"
        # The terminal has not shown the output.
        lines = (f"  {line}" for line in finding.lines[-_LAST_LINES:])
        return finding.changed(reason="\n".join([finding.reason, *lines]), lines=[])


def _cause(finding: Finding) -> str:
    """Return how a run has ended, with the last line of its output."""
    first, *output = finding.reason.splitlines()
    return ": ".join([finding.judge, first, *(line.strip() for line in output[-1:])])


@dataclass(frozen=True, slots=True)
class _Shell:
    """Runs commands one after the other. Their output goes only to the report."""

    process: CommandProcess
    streams: Streams
    environment: Mapping[str, str]
    owner: Run
    printed: Path
    """It collects the standard output."""

    def run(
        self,
        words: Sequence[str],
        limit_s: float,
        stdin: Path = Path(os.devnull),
        variables: Mapping[str, str] | None = None,
    ) -> Ending:
        command = ["sh", "-c", 'exec "$@" <"$0"', os.fspath(stdin), *words]
        with self.process.running(command, {**self.environment, **(variables or {})}, limit_s):
            while (ending := self.process.wait(TICK_S)) is None:
                pass
        if self.process.is_interrupted:
            raise KeyboardInterrupt
        self.streams.flush()
        keep_output(self.owner.evidence, self.streams.transcript)
        return ending


@contextlib.contextmanager
def _shell(cluster: LocalCluster, run: Run, directory: Path) -> Iterator[_Shell]:
    printed = directory.absolute() / "stdout"
    with contextlib.ExitStack() as opened:
        for path in (printed, printed.with_name(_STDIN)):
            opened.callback(path.unlink, missing_ok=True)
        log = opened.enter_context((directory / OUTPUT).open("wb", 0))
        stdout = opened.enter_context(printed.open("ab", 0))
        stderr = opened.enter_context(Path(os.devnull).open("wb", 0))
        streams = opened.enter_context(Streams(Transcript(log), stdout.fileno(), stderr.fileno()))
        process = opened.enter_context(CommandProcess(directory, cluster.run_dir, streams))
        yield _Shell(process, streams, environment_of(cluster, run.evidence.seed), run, printed)
