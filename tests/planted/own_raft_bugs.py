"""Classic mistakes of a first Raft, as edits of the course's reference node."""

from pathlib import Path
from typing import NamedTuple

from dashboard.course.own_raft import copy


class Mistake(NamedTuple):
    """`stage` must fail with a reason in which `caught_by` is found. `edits` maps old texts to new ones."""

    stage: str
    caught_by: str
    edits: dict[str, str]


def edited(edits: dict[str, str], directory: Path, node: str = "reference") -> Path:
    """Write a node of the course with these edits, as a program."""
    path = copy(node, directory)
    source = path.read_text()
    for old, new in edits.items():
        assert source.count(old) == 1, f"the {node} node must have this text once: {old}"
        source = source.replace(old, new)
    path.write_text(source)
    return path


NO_MAJORITY = "acknowledged a write without a majority"
LOST = "does not exist, but .*"
SEND = "self.outbox.append((self.stored, dest, body))"

MISTAKES = {
    "two votes in one term": Mistake(
        "raft-election",
        "voted for itself and for.*Grant a vote only",
        {" and self.vote in (None, peer)": ""},
    ),
    "a duplicated vote counts twice": Mistake(
        "raft-election",
        "no majority can have voted.*Count voters",
        {'"candidate", None, set()': '"candidate", None, []', "votes.add(": "votes.append("},
    ),
    "two votes in one term, and no vote in the status": Mistake(
        "raft-election",
        "both led in term",
        {" and self.vote in (None, peer)": "", '"vote": self.vote, "last"': '"last"'},
    ),
    "a vote of an older term counts": Mistake(
        "raft-election",
        "Count a vote only if the term|both led in term",
        {'"candidate" and body["term"] == self.term': '"candidate"'},
    ),
    "a deposed leader is obeyed": Mistake(
        "raft-election",
        "which has no leader.*deposed",
        {'body["prev_index"], body["term"] == self.term': 'body["prev_index"], True'},
    ),
    "a deposed leader's entries are taken": Mistake(
        "raft-replication",
        "cut its log back.*older term's leader",
        {"if not is_current or prev >": "if prev >"},
    ),
    "a reply of an older term counts": Mistake(
        "raft-replication",
        NO_MAJORITY + ".*Ignore a reply",
        {'!= "leader" or body["term"] != self.term': '!= "leader"'},
    ),
    "entries are removed without a conflict": Mistake(
        "raft-replication",
        "cut its log back.*late copy",
        {'if index > self.last or self.log[index]["term"] != entry["term"]:': "if True:"},
    ),
    "a follower never commits": Mistake(
        "raft-replication",
        "stays at 0.*learns the commit index",
        {'self.commit_until(min(body["commit"], matched))': "pass"},
    ),
    "the commit index falls": Mistake(
        "raft-replication",
        "commit index of n. fell.*Keep the higher",
        {"self.commit = max(self.commit, index)": "self.commit = index"},
    ),
    "an answer before the commit": Mistake(
        "raft-replication",
        NO_MAJORITY,
        {"self.advance_commit()  # a single": "self.commit_until(self.last)  # a single"},
    ),
    # As if the replies came in the order of the requests.
    "an acknowledgement counts for the wrong follower": Mistake(
        "raft-replication",
        NO_MAJORITY,
        {
            "self.match[peer] = max(": "self.peers.append(peer := self.peers.pop(0))\n"
            "            self.match[peer] = max("
        },
    ),
    "a read without a quorum": Mistake(
        "raft-partitions",
        LOST + "A read needs a majority",
        {
            "        self.save_entry(self.last + 1,": '        if request["type"] == "read":\n'
            "            return self.answer(client, request, self.execute(request))\n"
            "        self.save_entry(self.last + 1,"
        },
    ),
    "a vote for the longer log": Mistake(
        "raft-partitions",
        f"({LOST}|cut its log back.*)compare the terms of the last entries",
        {
            '(body["last_term"], body["last_index"]) >= (self.log[-1]["term"], self.last)': (
                'body["last_index"] >= self.last'
            )
        },
    ),
    "no check of the previous entry's term": Mistake(
        "raft-partitions", LOST, {' or self.log[prev]["term"] != body["prev_term"]': ""}
    ),
    "a commit of an older term's entry": Mistake(
        "raft-partitions",
        "an entry of (its|your) own term",
        {'if self.log[index]["term"] == self.term:': "if index > self.commit:"},
    ),
    "a vote that is not stored": Mistake(
        "raft-persistence",
        "forgot a vote for",
        {'"term": term, "vote": vote}': '"term": term, "vote": None}'},
    ),
    "only the leader stores entries": Mistake(
        "raft-persistence",
        LOST + "A follower stores each entry",
        {"self.save_entry(index, entry)": "self.log[index:] = [entry]"},
    ),
    "a follower answers before its sync": Mistake(
        "raft-power-cuts",
        LOST + "A follower confirms entries only after",
        {SEND: SEND.replace("self.stored", '0 if self.role == "follower" else self.stored')},
    ),
    "the leader counts itself before its sync": Mistake(
        "raft-power-cuts",
        LOST + "its own sync_ok",
        {SEND: SEND.replace("self.stored", '0 if self.role == "leader" else self.stored')},
    ),
}
