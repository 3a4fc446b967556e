"""The messages of a Raft are understood in many styles, and those of other programs show no leader."""

import json

import pytest

from cluster.external.maelstrom.inference.messages import Reader, terms_of
from cluster.external.maelstrom.inference.roles import Guess, HostGuess
from cluster.external.maelstrom.journal import Purpose, Sent
from cluster.external.maelstrom.wire import decode_line, envelope_of

ENTRY = {"term": 7, "op": {"type": "write", "key": 1, "value": 2}}
ZEROS = {
    "term": 7, "last_log_index": 0, "last_log_term": 0, "prev_log_index": 0, "prev_log_term": 0, "entries": None,
    "leader_commit": 0, "success": False, "vote_granted": False, "in_reply_to": 0,
}  # fmt: skip

# In term 7: a vote request for a log that ends at 12 of term 5, its grant and its refusal. Then an append of one
# entry after that one, with the commit index 9, its acceptance and its refusal.
STYLES = {
    "snake": (
        {"type": "request_vote", "msg_id": 1, "term": 7, "candidate_id": "n1", "last_log_index": 12, "last_log_term": 5},
        {"type": "request_vote_res", "in_reply_to": 1, "term": 7, "vote_granted": True},
        {"type": "request_vote_res", "in_reply_to": 1, "term": 7, "vote_granted": False},
        {"type": "append_entries", "msg_id": 2, "term": 7, "prev_log_index": 12, "prev_log_term": 5, "entries": [ENTRY], "leader_commit": 9},
        {"type": "append_entries_res", "in_reply_to": 2, "term": 7, "success": True},
        {"type": "append_entries_res", "in_reply_to": 2, "term": 7, "success": False},
    ),
    "camel, and false is left out": (
        {"type": "requestVote", "currentTerm": 7, "candidateId": 1, "lastLogIdx": 12, "lastLogTerm": 5},
        {"type": "requestVoteOk", "currentTerm": 7, "voteGranted": True},
        {"type": "requestVoteOk", "currentTerm": 7},
        {"type": "appendEntries", "currentTerm": 7, "prevLogIdx": 12, "prevLogTerm": 5, "entries": [ENTRY], "commitIdx": 9},
        {"type": "appendEntriesOk", "currentTerm": 7, "success": True},
        {"type": "appendEntriesOk", "currentTerm": 7},
    ),
    "an enum of Rust in an envelope": (
        {"type": "raft", "rpc": {"Vote": {"term": 7, "last_log": {"index": 12, "term": 5}}}},
        {"type": "raft", "rpc": {"VoteResponse": {"term": 7, "granted": True}}},
        {"type": "raft", "rpc": {"VoteResponse": {"term": 7, "granted": False}}},
        {"type": "raft", "rpc": {"AppendEntries": {"term": 7, "prev": {"index": 12, "term": 5}, "entries": [ENTRY], "commit": 9}}},
        {"type": "raft", "rpc": {"AppendEntriesResponse": {"term": 7, "success": True}}},
        {"type": "raft", "rpc": {"AppendEntriesResponse": {"term": 7, "success": False}}},
    ),
    "replies without a type or a term": (
        {"type": "solicit", "msg_id": 1, "view": 7, "log-length": 12, "log-view": 5},
        {"in_reply_to": 1, "result": True},
        {"in_reply_to": 1, "result": False},
        {"type": "push", "msg_id": 2, "view": 7, "prefix-length": 12, "prefix-view": 5, "suffix": [ENTRY], "commit-length": 9},
        {"in_reply_to": 2},
        {"type": "error", "in_reply_to": 2, "code": 11},
    ),
    "numbers as types": (
        {"type": 0, "Term": 7, "LastIndex": 12, "LastTerm": 5},
        {"type": 1, "Term": 7, "Granted": True},
        {"type": 1, "Term": 7, "Granted": False},
        {"type": 2, "Term": 7, "PrevIndex": 12, "PrevTerm": 5, "Entries": [ENTRY], "Commit": 9},
        {"type": 3, "Term": 7, "Success": True},
        {"type": 3, "Term": 7, "Success": False},
    ),
    "the answer is in the type": (
        {"type": "VOTE_FOR_ME", "EPOCH": 7, "LAST_INDEX": 12, "LAST_EPOCH": 5},
        {"type": "VOTE_GRANTED", "EPOCH": 7},
        {"type": "VOTE_DENIED", "EPOCH": 7},
        {"type": "APPEND", "EPOCH": 7, "PREV_INDEX": 12, "PREV_EPOCH": 5, "LOG": [ENTRY], "COMMIT": 9},
        {"type": "ACK", "EPOCH": 7, "INDEX": 13},
        {"type": "NACK", "EPOCH": 7},
    ),
    "one struct for all messages": (
        ZEROS | {"type": "request_vote", "last_log_index": 12, "last_log_term": 5},
        ZEROS | {"type": "request_vote_reply", "vote_granted": True},
        ZEROS | {"type": "request_vote_reply"},
        ZEROS | {"type": "append_entries", "prev_log_index": 12, "prev_log_term": 5, "entries": [ENTRY], "leader_commit": 9},
        ZEROS | {"type": "append_entries_reply", "success": True},
        ZEROS | {"type": "append_entries_reply"},
    ),
    "further flags and hints": (
        {"type": "RequestVoteArgs", "Term": 7, "LastLogIndex": 12, "LastLogTerm": 5, "PreVote": False, "Force": False},
        {"type": "RequestVoteResult", "Term": 7, "Reject": False},
        {"type": "RequestVoteResult", "Term": 7, "Reject": True},
        {"type": "AppendEntriesArgs", "Term": 7, "PrevLogIndex": 12, "PrevLogTerm": 5, "Entries": [ENTRY], "LeaderCommit": 9},
        {"type": "AppendEntriesResult", "Term": 7, "Success": True, "XTerm": 0, "XIndex": 0, "XLen": 0},
        {"type": "AppendEntriesResult", "Term": 7, "Success": False, "XTerm": 4, "XIndex": 3, "XLen": 20},
    ),
    "names without separators": (
        {"type": "requestvote", "term": 7, "candidateid": "n1", "lastlogindex": 12, "lastlogterm": 5},
        {"type": "requestvotereply", "term": 7, "votegranted": True},
        {"type": "requestvotereply", "term": 7, "votegranted": False},
        {"type": "appendentries", "term": 7, "prevlogindex": 12, "prevlogterm": 5, "entries": [ENTRY], "leadercommit": 9},
        {"type": "appendentriesreply", "term": 7, "success": True},
        {"type": "appendentriesreply", "term": 7, "success": False},
    ),
    "a grant that is called vote": (
        {"type": "request-vote", "term": 7, "last-log-index": 12, "last-log-term": 5},
        {"type": "vote", "term": 7, "voter": "n2"},
        {"type": "no-vote", "term": 7},
        {"type": "log-request", "term": 7, "prev-index": 12, "prev-term": 5, "entries": [ENTRY], "commit": 9},
        {"type": "log-response", "term": 7, "ack": 13, "success?": True},
        {"type": "log-response", "term": 7, "ack": 0, "success?": False},
    ),
}  # fmt: skip
ASK, GRANT, REFUSE, APPEND, ACCEPT, _ = STYLES["snake"]

NO_RAFT = {
    "gossip": [{"type": "gossip", "messages": [1, 2], "generation": 3}, {"type": "gossip_ok"}],
    "a counter": [{"type": "replicate", "epoch": 2, "counts": {"n1": 4}}, {"type": "ack", "epoch": 2}],
    "a failure detector": [{"type": "heartbeat", "epoch": 2}, {"type": "heartbeat_ok", "epoch": 2}],
    "a log with owners": [{"type": "append", "epoch": 1, "offset": 4, "msgs": [7], "committed": 2}],
    "a poll of offsets": [{"type": "poll", "epoch": 1, "offsets": {"k": 4}}, {"type": "append", "epoch": 1, "msgs": [7]}],
    "two-phase commit": [{"type": "prepare", "epoch": 1, "txn": [1]}, {"type": "vote", "epoch": 1, "ok": True},
                         {"type": "replicate", "epoch": 1, "txn": [1]}],
    "a fixed primary": [{"type": "replicate", "view": 0, "op": 4, "commit": 3}, {"type": "replicate_ok", "view": 0}],
    "data that looks like Raft": [{"type": "write", "key": 1, "value": ASK}, {"type": "write", "key": 1, "value": APPEND}],
}  # fmt: skip


def read(reader, src, dest, body):
    message, head = decode_line(envelope_of(f"n{src}", f"n{dest}", body).line())
    reader.read(sent := Sent(0, 0, src, "", "", head.kind, bytes(message.body)), dest)
    return sent


def played(*messages):
    """Return the guesses of three nodes after these messages, each with its sender and its receiver."""
    reader, guesses = Reader(), {node: Guess(node) for node in (1, 2, 3)}
    for src, dest, body in messages:
        if (sent := read(reader, src, dest, body)).purpose:
            guesses[src].sent(sent, dest)
            guesses[dest].received(sent)
    return guesses


@pytest.mark.parametrize("style", STYLES)
def test_an_election_and_an_append_are_read_in_any_style(style):
    reader, links = Reader(), ((1, 2), (2, 1), (2, 1)) * 2
    readings = [read(reader, *link, body) for link, body in zip(links, STYLES[style], strict=True)]
    assert [(one.purpose, one.ok, one.term, one.is_vague) for one in readings] == [
        (purpose, ok, 7, False) for purpose in (Purpose.VOTE, Purpose.APPEND) for ok in (None, True, False)
    ]  # fmt: skip
    ask, append = readings[0], readings[3]
    assert ask.tip == append.tip == readings[4].request.tip == (5, 12)
    assert (append.commit, terms_of(append)) == (9, {13: 7})


@pytest.mark.parametrize("program", NO_RAFT)
def test_a_program_that_is_no_raft_has_no_roles(program):
    messages = [(*link, body) for body in NO_RAFT[program] for link in ((1, 2), (2, 1))]
    assert [guess.role for guess in played(*messages * 3).values()] == ["", "", ""]


def test_a_candidate_that_sends_appends_leads_until_it_meets_a_newer_term():
    election = (1, 2, ASK), (2, 1, GRANT)
    guesses = played(*election)
    assert [(one.role, one.vote) for one in guesses.values()] == [
        ("candidate", 1),
        ("follower", 1),
        ("", None),
    ]
    guesses = played(*election, (1, 2, APPEND), (2, 1, ACCEPT))
    assert [(one.role, one.term, one.leader, one.last, one.commit) for one in guesses.values()][:2] == [
        ("leader", 7, 1, 13, 9), ("follower", 7, 1, 13, 9),
    ]  # fmt: skip
    leader = played(*election, (1, 2, APPEND), (2, 1, ACCEPT | {"term": 8, "success": False}))[1]
    assert (leader.role, leader.term) == ("follower", 8)


def test_appends_without_an_election_make_no_leader():
    assert "leader" not in {guess.role for guess in played((1, 2, APPEND), (2, 1, ACCEPT)).values()}


@pytest.mark.parametrize("mark", [{"type": "pre_vote"}, {"pre_vote": True}])
def test_a_pre_vote_neither_raises_a_term_nor_deposes_the_leader(mark):
    proposed = {"term": 8, "msg_id": 5}
    guesses = played(
        (1, 2, ASK), (1, 2, APPEND), (1, 3, APPEND), (3, 1, ASK | mark | proposed), (3, 2, ASK | mark | proposed),
        (2, 3, GRANT | {"term": 8, "in_reply_to": 5}),
    )  # fmt: skip
    assert [(one.role, one.term) for one in guesses.values()] == [
        ("leader", 7),
        ("follower", 7),
        ("candidate", 7),
    ]
    assert guesses[2].vote is None


def test_a_late_reply_belongs_to_the_request_that_it_names():
    reader = Reader()
    for body in (ASK, APPEND):
        read(reader, 1, 2, body)
    reply = read(reader, 2, 1, {"in_reply_to": 1, "ok": True})
    assert (reply.purpose, reply.ok) == (Purpose.VOTE, True)


@pytest.mark.parametrize(
    "odd", ["1e999", "-1", "1" + "0" * 30, "null", "true", '"7"', "[]", "{}", "7.5"]
)
def test_any_value_in_any_field_gives_numbers_that_a_status_could_have(odd):
    names = {*ASK, *APPEND, *ACCEPT}
    # A host refuses such a line before it is sent.
    for name in names - {"type", "msg_id", "in_reply_to"} if odd == "1e999" else names:
        host = HostGuess(1)
        for body in (ASK, APPEND, ACCEPT):
            text = json.dumps(body | {name: "?"}).replace('"?"', odd).encode()
            host.sent(2, "message", text)
            host.received(2, b'{"src":"n2","dest":"n1","body":%b}' % text)
        guess = host.guess
        assert all(
            type(x) is int and 0 <= x < 1 << 63 for x in (guess.term, guess.last, guess.commit)
        )


def test_a_raft_is_noticed_behind_much_gossip():
    host = HostGuess(1)
    for body in [{"type": "raft", "hello": 1}] * 1000 + [APPEND | {"type": "raft"}] * 200:
        host.received(2, envelope_of("n2", "n1", body).line())
    assert (host.guess.role, host.guess.leader) == ("follower", 2)
