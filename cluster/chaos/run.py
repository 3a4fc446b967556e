"""One test on real processes: start a cluster, watch it, heal it, and write the evidence.

`run_scenario` plays a scenario file. `Run` is the same for a program that causes its own faults.
"""

from __future__ import annotations

import contextlib
import secrets
import shutil
import threading
import time
import zlib
from collections.abc import Callable, Collection, Hashable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Final

import psutil

from cluster.chaos.clients import Clients
from cluster.chaos.directed import DirectedPlayer
from cluster.chaos.etcd_client import TIMEOUT_S, Gateway
from cluster.chaos.evidence import HISTORY, SAMPLE_S, Evidence
from cluster.chaos.guests.clients import GuestClients
from cluster.chaos.guests.output import Output
from cluster.chaos.guests.overload import ADVICE, KEPT_UP, overload_at, watch_hosts
from cluster.chaos.guests.settings import Program, command_of, program_for
from cluster.chaos.judges import Result
from cluster.chaos.player import Player, heal_all
from cluster.chaos.report import conclude
from cluster.chaos.scenario import Scenario
from cluster.chaos.workloads import OneNode
from cluster.check.fsck import check_directory
from cluster.check.replicas import Replica, check_replicas
from cluster.check.verdict import Finding, Verdict, worst
from cluster.client.api import Client
from cluster.client.store import Store
from cluster.client.types import FOLLOWER, ClientError, Range, prefix_end
from cluster.guest.client import GuestClient
from cluster.load.workload import WorkloadError
from cluster.local import LocalCluster, node_error
from cluster.spec import ClusterSpec
from cluster.supervisor.children.processes import NodeProgram
from cluster.supervisor.control import MessageFeed
from cluster.system.closing import Closing
from cluster.system.exits import CommandError, UnfitEnvironmentError, UsageError
from cluster.system.names import NUMBERED
from cluster.view.frames import ClusterFrame, ProcessState
from cluster.view.tables import headline, obstacles
from node.engines.proofs import SignedHead
from node.kv.model import ReadProof
from node.raft.types import NodeId
from wal import SyncPolicy

RECOVERY_S: Final = 30.0
"""How long a healed cluster may take until all nodes have caught up."""
PROBE_TIMEOUT_S: Final = 0.5
SLOW_FACTOR: Final = 8
"""Clients of a slow cluster wait so many times as long. A read takes up to 2 s there, and a first write 5 s."""
STRIKE_S: Final = 3.0
"""How long the end waits for a fault that has not struck yet."""
PRELUDE_MS: Final = 5_000
"""Messages from this long before the run are kept, for the election of its first leader."""
TICK_S: Final = 0.03


def run_scenario(
    scenario: Scenario,
    seed: int,
    directory: Path,
    tell: Callable[[str], None] = lambda _: None,
    *,
    cluster: LocalCluster | None = None,
    program: NodeProgram | None = None,
    on: str = "",
    bin: Program | None = None,
    log: Collection[str] = (),
) -> Result:
    """Play a scenario, write its report into `directory`, and return the verdicts.

    Without a `cluster` it starts one, whose nodes may be another `program`, or `on` Ray. With `bin`, they are a
    user's program, and `tell` also gets what `log` names (see `Output`). Raises `CommandError`.
    """
    program = program_for(scenario, bin) or program
    if cluster is not None and (bin is not None or cluster.spec.guests):
        raise UsageError("a test of your own node needs new nodes that have no state: no --cluster")
    evidence = Evidence(scenario, seed, command=[] if bin is None else command_of(bin))
    evidence.save_recipe(directory)
    run: Run | None = None
    try:
        with contextlib.ExitStack() as stack:
            if cluster is None:
                spec = replace(spec_of(scenario, seed, directory), on=on, is_scratch=bool(on))
                cluster = stack.enter_context(LocalCluster.launch(spec, program))
            elif scenario.cluster.hold:
                raise UsageError(
                    f"{scenario.name} begins with empty logs, so it needs its own cluster"
                )
            run = (
                Run(cluster, evidence, directory)
                if bin is None
                else GuestRun(cluster, evidence, directory, tell, log)
            )
            _play(stack.enter_context(run), cluster, evidence, tell)
    except CommandError as error:
        if run is None or not _is_late(error):
            raise
        reason = f"raftdeck could not keep up ({error}); {ADVICE}"
        evidence.found.insert(0, Finding(KEPT_UP, Verdict.UNKNOWN, reason))
        evidence.save(directory)
    return conclude(directory)


def _play(run: Run, cluster: LocalCluster, evidence: Evidence, tell: Callable[[str], None]) -> None:
    """Play the steps beside the workload, and finish the run."""
    scenario = evidence.scenario
    clients = None if scenario.cluster.hold else run.start_workload()
    player = Player(
        cluster, evidence, run.now, lambda: clients.newest_write if clients else -1, tell
    )
    is_idle = scenario.workload.kind == "lin-kv" and not scenario.workload.rate
    if isinstance(run, GuestRun) and (is_idle or any(step.is_directed for step in scenario.step)):
        player = run.direct(player)
    with cluster.as_step(scenario.name[:60]):
        for _ in player.play():
            time.sleep(TICK_S)
    ending = "All faults end" if evidence.faults else "The time is over"
    tell(f"{run.now():6.1f} s  {ending}. The last requests and the checks follow.")
    if clients is None:
        heal_all(cluster)
        run.start_workload().await_writes()
    run.finish()


def _is_late(error: CommandError) -> bool:
    """Tell whether the supervisor lives, but was too slow. That says nothing about the nodes."""
    return isinstance(error, UnfitEnvironmentError) and "supervisor did not answer" in str(error)


def spec_of(scenario: Scenario, seed: int, directory: Path) -> ClusterSpec:
    """Return the cluster of a scenario. Its name is unique, so that many can run at once."""
    shape = scenario.cluster
    segment_bytes = shape.segment_kib << 10
    spec = ClusterSpec(
        name=f"test-{secrets.token_hex(4)}",
        data_dir=directory / "data",
        nodes=shape.nodes,
        guests=scenario.has_guests,
        latency_ms=shape.latency_ms,
        latency_dist=shape.latency_dist,
        groups=shape.groups,
        engine=shape.engine,
        history_bytes=shape.history_kib << 10,
        heartbeat_ms=min(50, shape.election_ms // 3),
        election_ms_min=shape.election_ms,
        election_ms_max=2 * shape.election_ms,
        wal=SyncPolicy(segment_bytes=segment_bytes, fill_step_bytes=min(segment_bytes, 256 << 10)),
        slow=shape.slow,
        hold=shape.hold,
        pre_vote=shape.pre_vote,
        append_batches=shape.append_batches,
        power_loss=scenario.needs_power_loss,
        seed=seed % (1 << 64),
    )
    if scenario.workload.api == "kafka":
        return replace(spec, kafka=True, kafka_port=0)
    return replace(spec, etcd=True, etcd_port=0) if scenario.workload.api == "etcd" else spec


def await_all(cluster: LocalCluster) -> None:
    """Wait until every node is healthy, and has applied all that is committed now. Raises `CommandError`."""
    first = cluster.frame()
    goals = {
        group: max((s.commit for part in first.nodes if (s := part.group(group))), default=0)
        for group in range(first.groups)
    }

    def have_caught_up(frame: ClusterFrame) -> bool:
        for part in frame.nodes:
            if part.process.state is ProcessState.CRASHED:
                raise node_error(part, names=frame.names)
        return len(frame.healthy()) == len(frame.nodes) and all(
            (state := part.group(group)) is not None and state.applied >= goal
            for part in frame.nodes
            for group, goal in goals.items()
        )

    cluster.wait_for(have_caught_up, RECOVERY_S, "not all nodes have caught up")


class Run(Closing):
    """Watches a cluster from a thread of its own. `close` writes the evidence, however the run ended."""

    def __init__(
        self,
        cluster: LocalCluster,
        evidence: Evidence,
        directory: Path,
        *,
        prelude_ms: int = PRELUDE_MS,
    ) -> None:
        """Wait until the cluster is ready, and begin. Raises `CommandError`."""
        frame = cluster.wait_ready(RECOVERY_S)
        self._cluster = cluster
        self._evidence = evidence
        self._directory = directory
        self._prelude_ms = prelude_ms
        self._clients: Clients | None = None
        self._is_finished = False
        self._event = max((event.sequence for event in frame.events), default=0)
        self._looked_ms = frame.unix_ms
        # Both origins are the same instant, so that operations and messages are drawn in their order.
        evidence.began_unix_ms, rest_ns = divmod(time.time_ns(), 1_000_000)
        self._began_ns = time.monotonic_ns() - rest_ns
        self._look(cluster)
        self._stopping = threading.Event()
        self._open = contextlib.ExitStack()
        self._open.callback(self._save)
        self._watching = self._open.enter_context(ThreadPoolExecutor(1)).submit(self._watch)
        self._open.callback(self._stopping.set)

    def now(self) -> float:
        """Return the seconds since the run began."""
        return (time.monotonic_ns() - self._began_ns) / 1e9

    def start_workload(self) -> Clients | GuestClients:
        """Run the workload of the scenario until `finish`. Raises `CommandError`."""
        with contextlib.ExitStack() as opening:
            store: Gateway | Client
            factor = SLOW_FACTOR if self._cluster.spec.slow else 1
            if self._evidence.scenario.workload.api == "etcd":
                addresses = self._cluster.etcd_endpoints().values()
                ports = [int(address.rpartition(":")[2]) for address in addresses]
                store = Gateway(ports, takes_turns=True, timeout_s=factor * TIMEOUT_S)
            else:
                store = opening.enter_context(self._cluster.client())
            probing = opening.enter_context(
                Client(self._cluster.endpoints(), factor * PROBE_TIMEOUT_S)
            )
            try:
                self._clients = Clients(self._evidence, self._directory, store, self._began_ns)
            except WorkloadError as error:
                raise UsageError(str(error)) from None
            self._open.enter_context(opening.pop_all())
        self._open.enter_context(self._clients)
        samples = self._evidence.samples
        self._clients.start(lambda: [OneNode(probing, NodeId(n)) for n in samples[-1].states])
        return self._clients

    def finish(self) -> None:
        """End all faults and the workload, and make the checks that need the cluster."""
        found = self._evidence.found
        self._await_strikes()
        recovery = self._recover()
        found.append(recovery)
        if self._clients is not None:
            found.append(self._clients.finish())
        if recovery.verdict is Verdict.PASS and len(self._cluster.frame().nodes) > 1:
            found.append(self._compare_replicas())
            if (self._cluster.spec.engine, self._cluster.spec.groups) == ("ledger", 1):
                found.append(self._compare_ledgers())
        try:
            logs = self._check_logs()
        except OSError as error:  # a node may still write a lot
            logs = [Finding("reading", Verdict.UNKNOWN, str(error))]
        wrong = [f"{one.judge}: {one.reason}" for one in logs if one.verdict is not Verdict.PASS]
        compared = "they were not compared" if self._cluster.spec.on else "they match each other"
        reason = wrong[0] if wrong else f"every log is intact, and {compared}"
        found.append(Finding("logs on disk", worst(logs), reason, wrong[1:]))
        self._stop_watching()

    def close(self) -> None:
        """End the threads, and write the evidence. The cluster keeps running."""
        self._open.close()

    # --- watching -----------------------------------------------------------------------

    def _watch(self) -> None:
        run_dir = self._cluster.run_dir
        with LocalCluster(run_dir) as own, MessageFeed(run_dir) as feed:
            is_over = False
            while not is_over:
                is_over = self._stopping.wait(SAMPLE_S)
                self._look(own)
                self._listen(feed)

    def _stop_watching(self) -> None:
        self._stopping.set()
        self._watching.result()
        self._is_finished = True

    def _listen(self, feed: MessageFeed) -> None:
        """Keep the messages that are recorded anyway. Asking for appends would change the run's timing."""
        since_ms = self._evidence.began_unix_ms - self._prelude_ms
        with contextlib.suppress(UsageError):  # an older supervisor has no such verb
            records = feed.take(watch=False)
            self._evidence.take_messages([one for one in records if one.unix_ms >= since_ms])

    def _look(self, cluster: LocalCluster) -> ClusterFrame:
        evidence, frame = self._evidence, cluster.frame()
        sample = evidence.sample(frame)
        processes = {NUMBERED(part.node): part.process for part in frame.nodes if part.fresh}
        pids = {name: process.pid for name, process in processes.items() if not process.host}
        for name, truth in processes.items():
            if truth.host and truth.rss_bytes:
                sample.memory_mb[name] = round(truth.rss_bytes / 1e6, 1)
        for name, pid in (pids | {"supervisor": cluster.supervisor_pid}).items():
            with contextlib.suppress(psutil.Error):  # it has just ended
                process = psutil.Process(pid)
                sample.memory_mb[name] = round(process.memory_info().rss / 1e6, 1)
                sample.descriptors[name] = process.num_fds()
        evidence.events += cluster.events(self._event)
        self._event = evidence.events[-1].sequence if evidence.events else self._event
        evidence.take(cluster.faults(self._looked_ms))
        self._looked_ms = frame.unix_ms
        return frame

    def _save(self) -> None:
        evidence = self._evidence
        evidence.seconds = evidence.seconds or (time.monotonic_ns() - self._began_ns) / 1e9
        if not self._is_finished:
            evidence.found.append(Finding("complete", Verdict.UNKNOWN, "the run was ended early"))
        evidence.save(self._directory)
        data_dir, logs = self._cluster.spec.data_dir, self._directory / "logs"
        logs.mkdir(exist_ok=True)
        for path in data_dir.glob("n*/node.log"):
            with contextlib.suppress(FileNotFoundError):  # a fault of files moves it
                shutil.copyfile(path, logs / f"{path.parent.name}.log")
        shutil.copyfile(data_dir / "supervisor.log", logs / "supervisor.log")

    # --- the end ------------------------------------------------------------------------

    def _await_strikes(self) -> None:
        with contextlib.suppress(CommandError):  # the judges name a fault without effect
            self._cluster.wait_for(lambda frame: all(one.strikes for one in frame.faults), STRIKE_S)

    def _check_logs(self) -> list[Finding]:
        if not self._cluster.spec.on:
            return check_directory(self._cluster.spec.data_dir)
        from cluster.supervisor.hosts.placement import check_logs

        return check_logs(self._cluster.spec, [part.node for part in self._cluster.frame().nodes])

    def _recover(self) -> Finding:
        cluster, began = self._cluster, time.monotonic()
        try:
            heal_all(cluster)  # another check asks why a node was down
            await_all(cluster)
        except CommandError as error:
            if _is_late(error):
                raise
            frame = cluster.frame()
            lines = [headline(frame), *obstacles(frame)]
            return Finding("recovery", Verdict.FAIL, f"after the faults: {error}", lines)
        reason = f"all nodes had caught up {time.monotonic() - began:.1f} s after the faults"
        return Finding("recovery", Verdict.PASS, reason)

    def _compare_replicas(self) -> Finding:
        """Compare all keys. If another program still writes, compare those of the workload."""
        try:
            with Client(self._cluster.endpoints(), RECOVERY_S) as client:
                revision = sum(client.range(Range(limit=1)).revisions)
                finding = self._compare(client, b"", revision)
                is_quiet = revision == sum(client.range(Range(limit=1)).revisions)
                if finding.verdict is Verdict.PASS or is_quiet:
                    return finding
                if self._clients is not None:
                    return self._compare(client, self._clients.prefix, revision)
                problem = "a client still writes; stop it before the end"
        except ClientError as error:
            problem = str(error)
        return Finding("replica equality", Verdict.UNKNOWN, problem)

    def _compare_ledgers(self) -> Finding:
        """Let each node prove that its ledger continues that of the node before."""
        head: SignedHead | None = None
        with Client(self._cluster.endpoints(), RECOVERY_S) as client:
            for node in self._cluster.endpoints().nodes:
                try:
                    proof = (
                        Store(client, None, FOLLOWER, node)
                        .do(ReadProof(b"", head.size if head else 0))
                        .proof
                    )
                except ClientError as error:
                    return Finding("ledger equality", Verdict.UNKNOWN, str(error))
                assert proof is not None
                if flaw := proof.flaw(head):
                    return Finding(
                        "ledger equality", Verdict.FAIL, f"{self._evidence.names(node)}: {flaw}"
                    )
                head = proof.head
        return Finding("ledger equality", Verdict.PASS, "all nodes have proven the same entries")

    def _compare(self, client: Client, prefix: bytes, revision: int) -> Finding:
        replicas = []
        for node in self._cluster.endpoints().nodes:
            items: dict[Hashable, Hashable] = {
                item.key: (item.mod_revision, item.version, zlib.crc32(item.value))
                for item in client.scan(Range(prefix, prefix_end(prefix)), mode=FOLLOWER, node=node)
            }
            replicas.append(Replica(self._evidence.names(node), revision, items))
        return check_replicas(replicas)


class GuestRun(Run):
    """A run whose nodes are a user's program. raftdeck cannot read their state, so it judges their answers."""

    def __init__(
        self,
        cluster: LocalCluster,
        evidence: Evidence,
        directory: Path,
        tell: Callable[[str], None] = lambda _: None,
        log: Collection[str] = (),
    ) -> None:
        """Wait until every node has answered `init`, and begin. Raises `CommandError`."""
        self._guests: GuestClients | None = None
        self._directed: DirectedPlayer | None = None
        self._hosts: list[int] = []
        self._tell = tell
        self._output = Output(cluster.spec, tell, log)
        cluster.messages(watch_s=PRELUDE_MS / 1000)
        super().__init__(cluster, evidence, directory)
        self._measuring = self._open.enter_context(ThreadPoolExecutor(1)).submit(
            watch_hosts,
            evidence,
            cluster.spec.data_dir,
            lambda: self._hosts,
            self.now,
            self._stopping,
        )
        self._open.callback(self._stopping.set)

    def direct(self, player: Player) -> DirectedPlayer:
        """Return a player whose steps can send requests. `finish` reads their keys."""
        client = GuestClient(self._cluster.run_dir, self._cluster.spec.nodes)
        self._directed = DirectedPlayer(player, self._open.enter_context(client))
        return self._directed

    def start_workload(self) -> GuestClients:
        """Run the workload of the scenario until `finish`. Raises `CommandError`."""
        stream = self._open.enter_context((self._directory / HISTORY).open("w", encoding="utf-8"))
        clients = GuestClients(self._evidence, self._cluster.run_dir, stream, self._began_ns)
        self._guests = self._open.enter_context(clients)
        if problem := clients.start(self._cluster.frame()):
            self._tell(f"{self.now():6.1f} s  {problem}")
            self._evidence.found.append(Finding("set-up", Verdict.FAIL, problem))
        return clients

    def finish(self) -> None:
        """End all faults and the workload, and make the final reads."""
        found = self._evidence.found
        self._await_strikes()
        if self._guests is not None:
            self._guests.stop()
        found.append(self._recover())
        if self._guests is not None:
            self._guests.see(self._cluster.frame())
            found += self._guests.finish(lambda text: self._tell(f"{self.now():6.1f} s  {text}"))
        for _ in self._directed.read_back() if self._directed else ():
            time.sleep(TICK_S)
        self._stop_watching()
        self._measuring.result()

    def _recover(self) -> Finding:
        try:
            heal_all(self._cluster)
            self._cluster.wait_ready(RECOVERY_S)
        except CommandError as error:
            if _is_late(error):
                raise
            return Finding("recovery", Verdict.FAIL, f"after the faults: {error}")
        return Finding("recovery", Verdict.PASS, "all nodes ran after the faults")

    def _look(self, cluster: LocalCluster) -> ClusterFrame:
        seen = len(self._evidence.events)
        frame = super()._look(cluster)
        if self._guests is not None:
            self._guests.see(frame)
        started = {part.process.pid for part in frame.nodes if part.fresh}.union(self._hosts)
        self._hosts = [pid for part in frame.nodes if (pid := part.process.pid) and pid in started]
        running = {part.node for part in frame.nodes if part.fresh}
        for fault in frame.faults:
            if any(running.issuperset(link) for link in fault.links):
                known = self._evidence.fault_links.get(fault.number, ())
                self._evidence.fault_links[fault.number] = sorted({*known, *fault.links})
        for event in self._evidence.events[seen:]:
            if event.kind == "mistake":
                self._tell(f"{self.now():6.1f} s  {event.text}")
        if any(event.kind == "mistake" for event in self._evidence.events[seen:]):
            # After a flood, the supervisor may be too slow for the report at the end.
            self._evidence.guests = report = cluster.guest_report()
            if self._guests is not None and any(one.kind == "flood" for one in report.mistakes):
                self._guests.give_up()
        return frame

    def _listen(self, feed: MessageFeed) -> None:
        """Have all messages recorded. The report reads those around a failure from the recording."""
        if self._output.shows_messages:
            self._output.show_messages(feed.take())
        elif not overload_at(self._evidence, self.now()):  # recording would make it worse
            feed.renew()
        self._output.show_stderr()

    def _save(self) -> None:
        try:
            self._evidence.guests = self._cluster.guest_report()
        except CommandError as error:
            self._evidence.found.append(Finding("protocol", Verdict.UNKNOWN, str(error)))
        super()._save()
