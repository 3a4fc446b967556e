"""Figure 8 of the Raft paper on five real processes: the logs at each stage, and the record of messages."""

import json
import time

import pytest
from raftdeck import LocalCluster

from cluster.emulator.status.logs import log_text
from cluster.emulator.status.messages import merged
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.play.player import Player
from cluster.testing.chaos.scenario.files import load
from dashboard.presenter.pages.messages.sequence import lines_of
from tests.planted.chaos_table import ROOT

pytestmark = pytest.mark.process

COMMON = {
    "(a)": ["1 2", "1 2", "1", "1", "1"],
    "(b)": ["1 2", "1 2", "1", "1", "1 3"],
    "(c)": ["1 2 4", "1 2", "1 2", "1", "1 3"],
}
FIGURES = {
    "figure-8": COMMON | {"(d)": ["1 3", "1 3", "1 3", "1 3", "1 3 5"]},
    "figure-8-commit": COMMON | {"(e)": ["1 2 4", "1 2 4", "1 2 4", "1", "1 3"]},
}
"""The terms in the logs of S1 to S5, as in the paper. In (d), n5 also has the no-op of its new term."""


def shown(record):
    fields = record.fields
    index = fields.get("prev_index", fields.get("last_index", fields.get("index")))
    answer = fields.get("granted", fields.get("ok"))
    return [record.sender, record.receiver, record.kind, fields["term"], index, answer]


@pytest.mark.long(30)
@pytest.mark.parametrize("name", ["figure-8", "figure-8-commit"])
def test_the_logs_are_those_of_the_figure_and_the_page_shows_what_was_sent(name, tmp_path):
    scenario, tap = load(name), tmp_path / "tap.jsonl"
    program = NodeProgram("tests.planted.tapped_node", (str(ROOT),), {"tap": str(tap)})
    logs, stage, seen = {}, "", []
    with LocalCluster.launch(Plan(scenario=scenario).spec(1, tmp_path), program) as cluster:
        cluster.wait_ready(60)
        player = Player(cluster, Evidence(scenario, 1), time.monotonic)
        for number, step in enumerate(scenario.step, 1):
            if str(step.do).startswith("node kill"):
                cluster.messages()  # a node's last notes would die with it
            playing = player.play_step(step, number)
            try:
                while True:
                    next(playing)  # each round waits for a frame
            except StopIteration as end:
                problem = end.value
            assert problem is None, f"step {number}"
            stage, frame = step.title or stage, cluster.frame()
            for node in (part.node for part in frame.nodes if part.fresh):
                logs[node] = " ".join(log_text(frame, node).replace("|", "").split())
            for part in frame.nodes:  # also a dead node, and one that has read its log again
                state = part.last_group()
                assert state.contents == ("no-op",) * state.last, f"step {number}"
            seen.append((stage, [logs[node] for node in range(1, 6)]))
        cluster.wait_for(lambda _: all(r.fate != "under way" for r in cluster.messages()), 60)
        lines = lines_of(cluster.messages())
        records = merged(r for line in lines for r in line.records if r.receiver)
        tapped = [json.loads(line) for line in tap.read_text().splitlines()]

    assert [stage for stage in FIGURES[name].items() if stage not in seen] == []
    sent = [row for event, *row in tapped if event == "sent"]
    received = [row for event, *row in tapped if event == "received"]
    for node in ("n1", "n2", "n3", "n4", "n5"):
        own = [shown(record) for record in records if record.sender == node]
        assert own == [row for row in sent if row[0] == node] != []
    assert sorted(shown(r) for r in records if r.fate == "delivered") == sorted(received)
    assert {r.fate for r in records} == {"delivered", "dropped", "lost", "held"}
    assert all(r.id.startswith(f"{r.sender}.") for r in records if r.fate == "held")
    refusals = [r for r in records if r.kind == "VoteReply" and not r.fields["granted"]]
    assert (refusals[0].sender, refusals[0].receiver) == ("n2", "n5")
    assert "log" in refusals[0].reason
