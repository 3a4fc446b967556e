"""The story of a program without a status leads to its mistake."""

import json
import re
import sys
from dataclasses import replace

import pytest

from cluster.external.maelstrom.journal import Sent, Step
from cluster.external.maelstrom.rules import Rule
from cluster.external.maelstrom.wire import guest_numbers
from cluster.testing.check.finding import Culprit, Finding, Verdict
from cluster.testing.sim.guests import world
from cluster.testing.sim.guests.causes import beyond_maelstrom, inquire
from cluster.testing.sim.guests.outcome import GuestFailure, GuestOutcome, Note
from cluster.testing.sim.guests.plan import draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.schedule import GuestFault
from cluster.testing.sim.guests.story import short_story
from cluster.testing.sim.world.schedule import FaultKind
from tests.planted.disguises import disguise
from tests.planted.own_raft_bugs import MISTAKES, edited
from wal.common.quantities import MS

CALM = replace(draw_guest_plan(1, nodes=3, nemesis=()), safety_ns=500 * MS)


def runs(program, plans):
    with Processes(command_for((sys.executable, "-I", "-S", program), 120)) as processes:
        for plan in plans:
            yield plan, world.run_guest(plan, processes, journal=True)


def first_story(program, plans):
    plan, run = next(each for each in runs(program, plans) if each[1].failure)
    return "\n".join(short_story(plan, run))


@pytest.mark.process
@pytest.mark.long(1, core=True)
def test_a_stale_read_is_followed_from_its_write_to_its_rule(tmp_path):
    program = disguise(edited(MISTAKES["a read without a quorum"].edits, tmp_path), "kebab")
    plans = (draw_guest_plan(seed, nodes=3, nemesis=["partition"]) for seed in range(1, 20))
    story = first_story(program, plans)
    assert "are inferred" in story.splitlines()[0]
    assert re.search(r"n\d leads in term \d+, with the vote of n\d", story)
    assert re.search(r"the value:\n  n\d acknowledged .*\n  n\d answered read", story)
    assert re.search(r"Between the write and the answer, n\d got", story)
    assert Rule.READ in story.splitlines()[-1], story


@pytest.mark.process
@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("self.count_vote(peer)", "pass", "has a majority of votes .* sends nothing as a leader"),
        (") >= (self.log[-1]", ") > (self.log[-1]", "refuses with .* although its log is the same"),
        ("self.commit = max(self.commit, index)", "pass", "its commit index stays at 0"),
        ("emit(self.name, dest, body)", "pass", "n0, n1 and n2 are silent"),
        (
            "self.outbox.append((self.stored, dest, body))",
            "pass",
            "syncs end, but no message leaves",
        ),
        ('self.syncing = self.synced = body["last"]', "pass", "asks for no further sync"),
        ('self.role, self.leader = "leader", self.name', "pass", "The leader itself usually asks"),
    ],
)
def test_a_stall_is_told_with_the_step_that_is_missing(tmp_path, monkeypatch, old, new, words):
    monkeypatch.setattr(world, "LIVENESS_STEPS", 300)
    story = first_story(disguise(edited({old: new}, tmp_path), "pascal"), [CALM])
    assert "From here to" in story
    assert re.search(words, story), story
    assert "breaks a rule" not in story


@pytest.mark.process
@pytest.mark.long(3, core=True)
@pytest.mark.parametrize(("node", "style"), [("reference", "kebab"), ("full", "pascal")])
def test_a_correct_raft_breaks_no_rule(tmp_path, node, style):
    program = disguise(edited({}, tmp_path, node), style)
    for plan, run in runs(program, map(draw_guest_plan, (1, 2))):
        found = inquire(plan, run).audit.found
        assert {"campaign", "vote", "win", "store", "commit"} <= {x.topic for x in found.deeds}
        assert found.offences == []


def test_lost_messages_of_one_type_are_told_once():
    run = GuestOutcome(failure=GuestFailure(Finding("lost", Verdict.FAIL, "a value is missing"), 0))
    for number in range(10):
        sent = Sent(number, number * MS, 1, "n1", "n2", "gossip", b"{}", dropped="the link is cut")
        run.journal.append(Step(sent.at_ns, 1, 1, None, b"", sent=[sent]))
    _, row, _ = short_story(CALM, run)
    assert row.endswith("n1 sends gossip to n2, but the link is cut (10 times until 0.009).")


def test_a_fault_that_maelstrom_never_causes_is_named_with_the_flag_that_leaves_it_out():
    def told(kind, *, is_minimal=True, **more):
        run = GuestOutcome(struck=(GuestFault(0, 0, kind, "all", MS, 500),))
        return "".join(beyond_maelstrom(CALM, run, is_minimal=is_minimal, **more))

    assert told(FaultKind.CUT) == ""
    assert told(FaultKind.POWER, has_nemesis=True).endswith("which Maelstrom never causes.")
    assert re.search(
        "failure needs duplicated .* --nemesis partition,delay,pause.$", told(FaultKind.DUPLICATE)
    )
    assert re.search(
        "may need drifting .* omit --clock-drift", told(FaultKind.CLOCK_RATE, is_minimal=False)
    )


class Script:
    """A journal of messages that arrive at once. n0 has won term 1."""

    def __init__(self, *, is_raft=True):
        self.run, self.culprits = GuestOutcome(), []
        if is_raft:
            self.elect("n0", "n1", 1, (0, 0))

    def send(self, src, dest, kind, **fields):
        self.run.virtual_ns = at_ns = self.run.virtual_ns + MS
        sender, receiver = (guest_numbers(3).get(x, 0) for x in (src, dest))
        body = json.dumps({"type": kind, **fields}).encode()
        sent = Sent(at_ns, at_ns, sender, src, dest, kind, body, arrivals=[at_ns])
        if sender:
            self.run.journal.append(Step(at_ns, sender, 1, None, b"", sent=[sent]))
        if receiver:
            self.run.journal.append(Step(at_ns, receiver, 1, sent, b""))

    def elect(self, node, voter, term, last):
        self.send(node, voter, "request_vote", term=term, last_index=last[0], last_term=last[1])
        self.send(voter, node, "vote_reply", term=term, ok=True)

    def append(self, leader, follower, term, prev, request):
        log = {"prev_index": prev[0], "prev_term": prev[1], "commit": 0}
        self.send(
            leader, follower, "append", term=term, entries=[{"term": term, "op": request}], **log
        )
        self.send(follower, leader, "append_reply", term=term, ok=True)

    def ask(self, client, node, kind, **fields):
        self.send(client, node, kind, key=1, msg_id=1, **fields)
        self.culprits.append(Culprit(kind, f"{client}@{node}", self.run.virtual_ns, None))
        return {"type": kind, "key": 1, **fields}

    def answer(self, node, client, kind, **fields):
        self.send(node, client, kind, in_reply_to=1, **fields)

    def story(self, kind="linearizable"):
        finding = Finding(kind, Verdict.FAIL, "").with_facts(culprits=self.culprits[-2:])
        self.run.failure = GuestFailure(finding, self.run.virtual_ns, is_of_history=True)
        return "\n".join(short_story(CALM, self.run))


def test_of_two_reads_that_disagree_the_stale_one_is_followed():
    script = Script()
    script.append("n0", "n1", 1, (0, 0), script.ask("c1", "n0", "write", value=5))
    script.answer("n0", "c1", "write_ok")
    for client, node, value in (("c2", "n2", 4), ("c3", "n0", 5)):
        script.ask(client, node, "read")
        script.answer(node, client, "read_ok", value=value)
    assert "n2 answered read" in script.story()


def test_a_wrong_answer_from_a_right_log_points_to_the_execution():
    script = Script()
    script.append("n0", "n1", 1, (0, 0), script.ask("c1", "n0", "write", value=5))
    script.answer("n0", "c1", "write_ok")
    script.append("n0", "n1", 1, (1, 1), script.ask("c2", "n0", "read"))
    script.answer("n0", "c2", "error", code=20)
    assert script.story().endswith(f"(inferred): {Rule.EXECUTES}")


@pytest.mark.parametrize("rule", [Rule.FOLLOWER_COMMIT, Rule.OWN_ENTRY], ids=lambda x: x.name)
def test_an_answer_from_a_replaced_entry_names_that_entry(rule):
    script = Script()
    entry = {"term": 1, "op": script.ask("c1", "n0", "cas", **{"from": 3, "to": 4})}
    script.send("n0", "n2", "append", term=1, prev_index=0, prev_term=0, commit=0, entries=[entry])
    script.elect("n1", "n2", 2, (0, 0))
    script.append("n1", "n0", 2, (0, 0), {"type": "write", "key": 4, "value": 1})
    if rule is Rule.OWN_ENTRY:
        script.answer("n0", "c1", "cas_ok")
    else:
        script.append("n1", "n0", 2, (1, 2), script.ask("c2", "n0", "read"))
        script.answer("n0", "c2", "read_ok", value=4)
    story = script.story()
    assert "a leader replaced n0's entry 1 of term 1, which held" in story
    assert story.endswith(f"(inferred): {rule}")


def test_appends_of_a_node_to_itself_are_no_replication():
    script = Script()
    script.append("n0", "n0", 1, (0, 0), {})
    script.run.failure = GuestFailure(Finding("progress", Verdict.FAIL, ""), script.run.virtual_ns)
    assert "leads in term" not in "".join(short_story(CALM, script.run))


@pytest.mark.parametrize("reply", ["promise", "p1b"])
def test_paxos_is_not_told_as_raft(reply):
    script = Script(is_raft=False)
    for slot, (proposer, ballot) in enumerate([("n0", 4), ("n2", 2)]):
        script.send(proposer, "n1", "prepare", ballot=ballot, slot=slot)
        script.send("n1", proposer, reply, ballot=ballot, slot=slot, accepted_ballot=0)
    assert not re.search("rule|votes", script.story())


def test_a_fixed_primary_is_not_told_as_raft():
    script = Script(is_raft=False)
    for index in (1, 2):
        script.send("n0", "n1", "replicate", term=1, index=index, entries=[{}], commit=index - 1)
        script.send("n1", "n0", "replicate_ok", term=1, index=index)
    assert not re.search("rule|leads", script.story())


def test_a_power_cut_on_own_files_is_told_with_the_promise_that_it_took():
    script, lost = Script(), "lost 9 bytes in 1 write, without a sync of journal"
    script.append("n0", "n1", 1, (0, 0), {})
    at_ns, n1 = script.run.virtual_ns, (guest_numbers(3)["n1"],)
    fault = GuestFault(0, at_ns, FaultKind.POWER, "one", MS, nodes=n1)
    script.run.journal.insert(0, Note(0, "start", n1))
    script.run.journal += [
        Note(at_ns, "fault", n1, fault),
        Note(at_ns, "power", n1, lost=lost),
        Note(at_ns, "start", n1),
    ]
    script.elect("n1", "n2", 2, (0, 0))
    story = script.story()
    assert re.search(rf"The power of n1 fails \(fault 0\).\n +n1 {lost}", story)
    assert f"In a power cut after that message, its files {lost}" in story
    assert f"each of these: {Rule.SYNCED}" in story


def test_votes_in_elections_without_a_winner_are_told_once():
    script = Script()
    for term in range(2, 40):
        script.elect("n0", "n1", term, (0, 0))
    script.run.failure = GuestFailure(Finding("protocol", Verdict.FAIL, ""), script.run.virtual_ns)
    story = "\n".join(short_story(CALM, script.run))
    assert re.search(
        r"n0 asks for votes in term 1 \(39 times .*\n.* n1 votes for n0 in term 1 \(39", story
    )


def test_a_write_that_is_refused_and_then_acknowledged_is_told_with_both_answers():
    script = Script()
    write = script.ask("c1", "n0", "write", value=5)
    script.answer("n0", "c1", "error", code=11)
    script.append("n0", "n1", 1, (0, 0), write)
    script.answer("n0", "c1", "write_ok")
    script.ask("c2", "n0", "read")
    script.answer("n0", "c2", "read_ok", value=5)
    story = script.story()
    assert re.search(r"c1's write .* two different answers.*\n.*code: 11.*\n.*write_ok", story)
    assert "acknowledged write" not in story
    assert "definite error" in story.splitlines()[-1]


def test_a_copy_of_an_answer_is_not_a_different_answer():
    script = Script()
    script.ask("c1", "n0", "read")
    for number in (1, 2):
        script.answer("n0", "c1", "read_ok", value=5, msg_id=number)
    assert "different answers" not in script.story()


def depose_and_read(script, *readers):
    script.append("n0", "n1", 1, (0, 0), {})
    script.elect("n1", "n2", 2, (1, 1))
    script.append("n1", "n2", 2, (1, 1), {})
    script.append("n1", "n2", 2, (2, 2), script.ask("c1", "n1", "write", value=5))
    script.answer("n1", "c1", "write_ok")
    for client in readers:
        script.ask(client, "n0", "read")
        script.answer("n0", client, "error", code=20)


def test_the_read_that_fails_is_told_before_an_earlier_second_vote():
    script = Script()
    script.elect("n2", "n1", 1, (0, 0))
    depose_and_read(script, "c2", "c3")
    *_, main, other = script.story().splitlines()
    assert main.endswith(f"n0 at {script.run.virtual_ns / 1e9:.3f}): {Rule.READ}")
    assert other == f"also broken (inferred; n1 at 0.004): {Rule.ONE_VOTE}"


@pytest.mark.parametrize("check", ["one leader per term", "progress"])
def test_a_stale_read_explains_neither_two_leaders_nor_a_stall(check):
    script = Script()
    depose_and_read(script, "c2")
    script.elect("n0", "n2", 2, (3, 2))
    script.culprits.clear()
    *_, main, other = script.story(check).splitlines()
    assert main.endswith(Rule.ONE_VOTE)
    assert other.endswith(Rule.READ)


@pytest.mark.parametrize(
    ("rivals", "rule"), [([], Rule.EXECUTES), (["n2"], Rule.ONE_VOTE)], ids=["one", "two"]
)
def test_a_second_vote_explains_a_wrong_answer_only_with_two_leaders(rivals, rule):
    script = Script()
    script.elect("n2", "n1", 1, (0, 0))
    script.append("n0", "n1", 1, (0, 0), script.ask("c1", "n0", "write", value=5))
    script.answer("n0", "c1", "write_ok")
    for leader in ("n0", *rivals):
        script.append(leader, "n1", 1, (1, 1), script.ask("c2", leader, "read"))
        script.answer(leader, "c2", "error", code=20)
    assert re.search(r"the \w+ rule \(.*", script.story())[0].endswith(rule)
