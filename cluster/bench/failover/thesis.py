"""`bench failover --thesis`: the experiment on elections of Raft's thesis (chapter 9), by its method.

Five nodes have emulated disks and a distance that make a broadcast time of 15 ms. The heartbeat interval is half of
the shortest timeout. Two followers miss the last entry, so they cannot win, but all get the same heartbeats, so their
timers start together. The leader ends at a random moment between two heartbeats.
"""

import os
import random
import signal
import statistics
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple, override

from cluster.bench.children import ChildError, wait_until
from cluster.bench.clusters import launched
from cluster.bench.failover.asking import Election, Nodes
from cluster.bench.harness import Bench, Results, Row, Say
from cluster.bench.page import Section, table
from cluster.bench.report import BenchReport
from cluster.client.api import Client
from cluster.common.names import NUMBERED
from cluster.emulator.local import LocalCluster

NODES: Final = (1, 2, 3, 4, 5)
BROADCAST_MS: Final = 15
"""A round trip and a sync. The thesis does not give the parts, so the cases have both extremes."""
LEAST_MS: Final = 150
HEARTBEAT_MS: Final = LEAST_MS // 2
LOOK_S: Final = 0.23
"""Each question delays a node a little, which would act like more randomness. So they are rare."""
ELECTION_S_MAX: Final = 120
SPOILT_MAX: Final = 20
"""So many trials in a row may lose their leader before the crash."""


class Case(NamedTuple):
    """`is_plain`: no PreVote, and timeouts never stretch. A frozen leader closes no connection, so only timers act."""

    is_plain: bool
    event: str
    most_ms: int
    thesis_median_ms: int | None = None
    thesis_worst_ms: int | None = None
    sync_ms: int = BROADCAST_MS - 1


CASES: Final = (
    Case(is_plain=True, event="freeze", most_ms=155, thesis_median_ms=287),
    Case(is_plain=True, event="freeze", most_ms=200, thesis_worst_ms=513),
    Case(is_plain=True, event="freeze", most_ms=155, thesis_median_ms=287, sync_ms=1),
    Case(is_plain=True, event="freeze", most_ms=200, thesis_worst_ms=513, sync_ms=1),
    Case(is_plain=False, event="freeze", most_ms=155),
    Case(is_plain=False, event="freeze", most_ms=200),
    Case(is_plain=False, event="kill", most_ms=200),
)


@dataclass(frozen=True, slots=True)
class ThesisBench(Bench):
    """Each case has `rounds` trials. The thesis has 1,000."""

    name = "failover"
    directory: Path
    rounds: int = 50

    @override
    def measure(self, say: Say) -> Results:
        """Measure each case on a cluster of its own."""
        return Results([self._row(case, say) for case in CASES], [])

    def _row(self, case: Case, say: Say) -> Row:
        rules = "the thesis's" if case.is_plain else "default"
        say(
            f"{case.event}, {rules} rules, {LEAST_MS} to {case.most_ms} ms, syncs of {case.sync_ms} ms"
        )
        with (
            launched(
                self.directory,
                len(NODES),
                recording_bytes=0,
                pre_vote=not case.is_plain,
                heartbeat_ms=HEARTBEAT_MS,
                election_ms_min=LEAST_MS,
                election_ms_max=case.most_ms,
                disk=f"{case.sync_ms}ms",
                regions="lan",
                round_trips=f"lan:lan={BROADCAST_MS - case.sync_ms}ms",
            ) as cluster,
            cluster.client() as client,
            Nodes(cluster) as nodes,
        ):
            if case.is_plain:
                cluster.tune(stretch=False)
            trials = _Trials(cluster, client, nodes, case)
            times, terms = zip(*(trials.run() for _ in range(self.rounds)), strict=True)
        return case._asdict() | {
            "section": "thesis",
            "rules": rules,
            "trials": self.rounds,
            "spoilt": trials.spoilt,
            "least_ms": min(times),
            "median_ms": statistics.median(times),
            "worst_ms": max(times),
            "split_percent": 100 * sum(x > 1 for x in terms) / self.rounds,
            "every_ms": list(times),
        }


class _Trials:
    def __init__(self, cluster: LocalCluster, client: Client, nodes: Nodes, case: Case) -> None:
        self._cluster, self._client, self._nodes, self._case = cluster, client, nodes, case
        self.spoilt = 0

    def run(self) -> tuple[float, int]:
        """Return the ms from the crash until the next leader's first heartbeat arrives, and the terms that it took."""
        for _ in range(SPOILT_MAX):
            old = wait_until(self._agreed_leader, "the nodes do not recover")
            others = [node for node in NODES if node != old.node]
            short = random.sample(others, 2)
            name = NUMBERED(old.node)
            self._cluster.net.loss(name, peer=NUMBERED.join(short), odds=100, messages=["Append"])
            try:
                self._client.put(b"key", b"value")
                if found := self._crash(old, others, short):
                    return found
                self.spoilt += 1
            finally:
                self._cluster.net.heal("all")
        raise ChildError("leaders change without a fault; stop the machine's other work")

    def _agreed_leader(self) -> Election | None:
        found = {
            x and (x[0].leader, x[0].term, x[0].durable) for x in map(self._nodes.state, NODES)
        }
        agreed = found.pop()
        return self._nodes.election([agreed[0]], 0) if agreed and agreed[0] and not found else None

    def _has(self, node: int, index: int, term: int) -> bool:
        state, _ = wait_until(lambda: self._nodes.state(node), "the new leader does not answer")
        runs = zip(state.log[::2], state.log[1::2], strict=True)
        return [its for first, its in runs if first <= index][-1:] == [term] and state.last >= index

    def _crash(
        self, old: Election, others: list[int], short: list[int]
    ) -> tuple[float, int] | None:
        """Return None if the leader has changed before."""
        pid = self._cluster.frame().node(old.node).process.pid
        assert pid is not None
        if (before := self._nodes.state(old.node)) is None:
            return None
        time.sleep((1 + random.random()) * HEARTBEAT_MS / 1e3)
        if (same := self._nodes.election([old.node], 0)) is None or same.term != old.term:
            return None
        began_s = time.monotonic()
        os.kill(pid, signal.SIGKILL if self._case.event == "kill" else signal.SIGSTOP)
        try:
            while time.monotonic() < began_s + ELECTION_S_MAX:
                time.sleep(LOOK_S)
                if new := self._nodes.election(others, old.term):
                    if new.node in short and self._has(new.node, before[0].last, old.term):
                        return None  # a leader that nobody has seen has given it the entry
                    if new.node in short:
                        raise ChildError(f"{NUMBERED(new.node)} has won, but should lack an entry")
                    took_ms = 1e3 * (new.led_s - began_s) + (BROADCAST_MS - self._case.sync_ms) / 2
                    return round(took_ms, 1), new.term - old.term
            raise ChildError(f"no new leader is elected in {ELECTION_S_MAX} s")
        finally:
            if self._case.event == "kill":
                self._cluster.node.start(NUMBERED(old.node))
            else:
                os.kill(pid, signal.SIGCONT)


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    return table(
        f"Time without a leader in ms, on emulated hardware; trials of each case: {report.rows[0]['trials']}",
        report.rows,
        {
            "CASE": lambda row: (
                f"{row['event']}, {row['rules']} rules, {LEAST_MS} to {row['most_ms']}"
            ),
            "SYNC": "sync_ms",
            "MEDIAN": "median_ms",
            "THESIS": "thesis_median_ms",
            "WORST": "worst_ms",
            "OF THESIS": "thesis_worst_ms",
            "SPLIT %": "split_percent",
            "SPOILT": "spoilt",
        },
        "SYNC: its part of a broadcast time of 15 ms. The thesis has the worst of 1,000 trials."
        " SPLIT: elections that took more than one term. SPOILT: trials that were repeated, because the leader"
        " changed before its crash. The thesis's rules have no PreVote, and never stretch a timeout.",
    )
