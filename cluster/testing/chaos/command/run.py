"""The `Run` of the pytest fixture, with a user's command in place of the `with` block."""

import contextlib
import os
import shutil
import sysconfig
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError, UnfitEnvironmentError, UsageError
from cluster.common.files.endpoints import FirstClient
from cluster.common.files.paths import run_dir_of
from cluster.common.text.masking import masked
from cluster.emulator.local import LocalCluster
from cluster.external.switch.entry import CLIENTS, address_of, command_inside
from cluster.testing.chaos.command import judges
from cluster.testing.chaos.command.player import CommandPlayer
from cluster.testing.chaos.command.process import CommandProcess
from cluster.testing.chaos.command.streams import STDOUT, Streams
from cluster.testing.chaos.command.transcript import OUTPUT, Transcript
from cluster.testing.chaos.evidence.record import EVIDENCE, REPORT, CommandRecord, Evidence
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.plan.programs import in_mirror
from cluster.testing.chaos.play.inspector import TICK_S
from cluster.testing.chaos.play.player import heal_all
from cluster.testing.chaos.play.run import Run
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.check.finding import Finding, Topic, Verdict

_VARIABLES: Final = {"etcd": "ETCD_ENDPOINTS", "kafka": "KAFKA_BOOTSTRAP_SERVERS"}


def run_command(
    plan: Plan,
    seed: int,
    directory: Path,
    tell: Callable[[str], None],
    *,
    stdout: int = STDOUT,
    repeat: str = "",
) -> RunResult:
    """Run the command beside a new cluster, and write the report into `directory`. For the main thread.

    Raises `CommandError` if the cluster does not start, and KeyboardInterrupt after a signal.
    """
    spec = plan.spec(seed, directory)
    evidence = plan.evidence(seed)
    evidence.repeat = repeat
    with (
        (directory / OUTPUT).open("wb", 0) as file,
        Streams(Transcript(file), stdout) as streams,
        CommandProcess(directory, run_dir_of(spec.name), streams) as process,
    ):
        try:
            with (
                in_mirror(plan.program, spec, directory) as program,
                LocalCluster.launch(spec, program) as cluster,
                Run(cluster, evidence, directory) as run,
            ):
                tell(f"seed {seed}; to watch the cluster: raftdeck dash {spec.name}")
                player = CommandPlayer(
                    cluster, evidence, run.now, tell=tell, failover_s=plan.service.failover_s
                )
                try:
                    execution = _Execution(plan, cluster, player)
                    with run.observing():
                        execution.run(process, streams, directory)
                    run.finish()
                except CommandError as error:
                    evidence.found.append(Finding("the cluster", Verdict.UNKNOWN, str(error)))
        except KeyboardInterrupt:
            _leave_only_the_report(directory, tell)
            raise
        except OSError:
            _check_directory(directory)
            raise
        return conclude(directory)


def _check_directory(directory: Path) -> None:
    """`mvn clean` and `git clean` can remove the cluster's data, which makes the run meaningless."""
    if not (directory / OUTPUT).exists():
        raise UnfitEnvironmentError(
            f"{directory} was removed during the run, with the cluster's data;"
            " choose an --out that the command does not clean"
        )


def _leave_only_the_report(directory: Path, tell: Callable[[str], None]) -> None:
    if has_begun := (directory / EVIDENCE).exists():
        conclude(directory)
        tell(f"interrupted; report: {directory / REPORT}")
    shutil.rmtree(directory / "data" if has_begun else directory, ignore_errors=True)


def _endpoints_inside(cluster: LocalCluster) -> dict[str, dict[int, str]]:
    try:
        return {"RAFTDECK_ENDPOINTS": cluster.server_endpoints(inside=True)}
    except UsageError:  # its recipe names no port
        return {}


def _addresses_of(cluster: LocalCluster) -> dict[str, str]:
    found = {_VARIABLES[api]: cluster.api_endpoints(api) for api in cluster.spec.apis}
    if cluster.spec.kind.has_switch:
        found = found or _endpoints_inside(cluster)
        found["RAFTDECK_HOSTS"] = {node: address_of(node) for node in cluster.spec.node_ids}
    found = found or {"RAFTDECK_ENDPOINTS": cluster.server_endpoints()}
    return {name: ",".join(nodes.values()) for name, nodes in found.items()}


def environment_of(cluster: LocalCluster, seed: int) -> dict[str, str]:
    """Return the environment in which a command finds its cluster. Raises `CommandError`."""
    own = _addresses_of(cluster)
    own |= {"RAFTDECK_CLUSTER": cluster.spec.name, "RAFTDECK_SEED": str(seed)}
    if cluster.spec.etcd:
        own["ETCDCTL_ENDPOINTS"] = own[_VARIABLES["etcd"]]
    if cluster.spec.registry:
        own["SCHEMA_REGISTRY_URL"] = cluster.registry_url()
    if not shutil.which("raftdeck"):  # it was started by its path
        own["PATH"] = os.pathsep.join([*os.get_exec_path(), sysconfig.get_path("scripts")])
    return {**os.environ, **own}


def command_of(cluster: LocalCluster, words: Sequence[str]) -> Sequence[str]:
    """Return the command line that runs a user's command where it can reach the nodes."""
    return (
        command_inside(cluster.run_dir, CLIENTS, words) if cluster.spec.kind.has_switch else words
    )


def keep_output(evidence: Evidence, transcript: Transcript) -> None:
    """Put the lines of a command into its record."""
    assert evidence.client is not None
    lines = transcript.lines()
    evidence.client.output = [(evidence.at(round(1000 * unix_s)), text) for unix_s, text in lines]
    evidence.notes += {transcript.problem} - {"", *evidence.notes}


class _Execution:
    """The time from the start of the command to its end."""

    def __init__(self, plan: Plan, cluster: LocalCluster, player: CommandPlayer) -> None:
        self._plan, self._cluster, self._player = plan, cluster, player
        self._evidence = player.evidence
        self._record = self._evidence.client = CommandRecord(masked(plan.command))
        self._first_client = FirstClient(cluster.run_dir)
        self._command = command_of(cluster, plan.command)
        self._addresses = _addresses_of(cluster)
        self._environment = environment_of(cluster, self._evidence.seed)

    def run(self, process: CommandProcess, streams: Streams, directory: Path) -> None:
        """Run the command, and add the findings on it. Raises `CommandError` or KeyboardInterrupt."""
        self._first_client.expect()
        steps, is_over = self._play(), False
        try:
            with process.running(self._command, self._environment, self._plan.limit_s):
                while (ending := process.wait(TICK_S)) is None:
                    _check_directory(directory)
                    if not process.is_interrupted:
                        next(steps, None)
                is_over = not process.is_interrupted
                self._record.ended_s = self._at(ending.unix_s)
                if is_over:
                    self._judge_contact()
        finally:
            streams.close()
            self._keep(process, streams.transcript)
            if is_over and process.ending:
                self._evidence.found.insert(0, judges.judge_ending(process.ending, self._record))
        if process.is_interrupted:
            raise KeyboardInterrupt
        self._say(f"The command {judges.describe(ending)}.")
        if self._plan.scenario.tunes and self._cluster.tune().load:
            self._cluster.tune(load=False)  # the replicas cannot be compared while it writes

    def _play(self) -> Iterator[None]:
        while not self._first_client.has_come():
            yield
        self._record.connected_s = round(self._player.now(), 3)
        self._player.count_from_now()
        self._say("The command has connected.")
        with self._cluster.as_step(self._plan.scenario.name[:60]):
            yield from self._player.play()
            heal_all(self._cluster)
        self._say("The scenario is over, and all faults have ended.")

    def _judge_contact(self) -> None:
        """Look at once, because a later connection or strike says nothing about the command."""
        evidence, record = self._evidence, self._record
        has_come = self._first_client.has_come()
        self._cluster.frame()  # the nodes report their strikes
        faults = evidence.faults | {fault.number: fault for fault in self._cluster.faults()}
        if evidence.scope is not None:
            evidence.scope.late = [number for number, one in faults.items() if not one.strikes]
        if has_come:
            record.connected_s = min(record.connected_s or record.ended_s, record.ended_s)
        evidence.found.append(judges.judge_connection(record, list(self._addresses)))
        # After a failed step, the command is not to blame for the steps that were left.
        has_played = any(one.topic is Topic.STEP for one in evidence.found)
        if has_come:
            missed = [] if has_played else self._player.missed()
            finding = judges.judge_faults(evidence, list(faults.values()), missed)
            evidence.found.append(finding)
            evidence.notes += (
                [finding.reason] if finding.verdict is Verdict.PASS and bool(faults) else []
            )

    def _keep(self, process: CommandProcess, transcript: Transcript) -> None:
        record, notes = self._record, self._evidence.notes
        keep_output(self._evidence, transcript)
        if process.ending:
            record.ended_s, record.exit_code = self._at(process.ending.unix_s), process.ending.code
        if process.killed:
            names = ", ".join(dict.fromkeys(process.killed))
            notes.append(f"raftdeck killed what the command left running: {names}")

    def _at(self, unix_s: float) -> float:
        return self._evidence.at(round(1000 * unix_s))

    def _say(self, text: str) -> None:
        self._player.tell(f"{self._player.now():6.1f} s  {text}")
        with contextlib.suppress(CommandError):  # the command may have ended the cluster
            self._cluster.mark(text)
