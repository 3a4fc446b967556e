"""On real time, the messages of a Raft without a status show its leader, which selects but does not judge."""

import pytest

from cluster.emulator.status.selectors import select
from cluster.emulator.status.symbols import are_roles_inferred, has_roles, without_guesses
from cluster.emulator.status.tables import headline
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.report.files import page
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario import files as scenario
from tests.support.puppets import running, tell
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3, core=True)]


def test_a_host_infers_the_leader_until_its_program_sends_a_status(tmp_path):
    with running(tmp_path, 2) as (cluster, client):
        tell(client, 1, "n0", type="RequestVote", Term=3, LastLogIndex=0, LastLogTerm=0)
        tell(client, 1, "n0", type="Append", Term=3, PrevLogIndex=0, PrevLogTerm=0, Entries=[])
        tell(client, 2, "n1", type="AppendReply", Term=3, Success=True)
        until(lambda: len(cluster.frame().following()) == 2)
        frame = cluster.frame().as_last_reported()
        assert "n1 leads in term 3 (inferred from messages)" in headline(frame)
        assert [frame.node(1).figure(name) for name in ("term", "applied")] == [3, None]
        leader = select("leader", frame)
        assert (leader.nodes, "inferred" in leader.notes[0]) == ((1,), True)
        evidence = Evidence(scenario.load("raft-election"), 1, began_unix_ms=frame.unix_ms)
        assert evidence.sample(frame).leaders == evidence.leaders == []
        assert "term 3: n1 leads (inferred)" in page(RunResult(tmp_path, evidence))
        assert not has_roles(without_guesses(frame))
        for node in (1, 2):
            tell(client, node, "raftdeck", type="status", role="follower", term=1)
        until(lambda: not are_roles_inferred(cluster.frame()))
        assert cluster.frame().leader() is None
