"""Infers the role and the term of a guest that sends no status, from the readings of its messages. No I/O.

A node is a candidate when it asks for votes, and a leader when it then sends appends. What it sends counts more
than what it receives, because a faulty node need not react as Raft demands.
"""

from collections.abc import Callable, Iterable, Mapping

from msgspec.structs import replace

from cluster.external.maelstrom.inference.messages import Reader
from cluster.external.maelstrom.journal import Purpose, Sent, Step
from cluster.external.maelstrom.role import group_of
from cluster.external.maelstrom.rules import Claim
from node.status.metrics import GroupSnapshot


class Guess:
    """What the messages of one node show, in one life. It must never reach `Rules`, which give verdicts."""

    def __init__(self, node: int) -> None:
        self.role = ""
        """Empty until a message has shown one."""
        self.term = self.leader = self.last = self.commit = self.elections = 0
        self.vote: int | None = None
        self._node = node
        self._has_campaigned = False
        self._matched_in = -1
        """The latest term in which it has confirmed entries."""

    def sent(self, sent: Sent, dest: int) -> None:
        """Take a message of Raft that the node sends to another."""
        purpose, term = sent.purpose, sent.term
        if sent.is_of_leader:
            self._lead(sent)
        elif purpose is Purpose.VOTE and not sent.is_reply:
            self.elections += (self.role, self.term) != ("candidate", term)
            self.role, self.term, self.leader, self.vote = "candidate", term, 0, self._node
            self._has_campaigned, self.last = True, max(0, sent.index or 0)
        elif purpose is Purpose.PRE_VOTE and not sent.is_reply:
            # It names the node's term or the next one.
            self._see_term(max(0, term - 1))
            self.role, self.leader, self._has_campaigned = "candidate", 0, True
        elif not (purpose is Purpose.PRE_VOTE and sent.ok):
            self._see_term(term)
            if term == self.term and sent.ok and purpose is Purpose.VOTE:
                self.role, self.vote = "follower", dest
            elif term == self.term and sent.ok:
                self._accept(sent, dest)

    def received(self, sent: Sent) -> None:
        """Take such a message of another node, when this one reads it."""
        # The term of a pre-vote may not have begun, and a node with a living leader ignores candidates (thesis §4.2.3).
        is_proposed = sent.purpose is Purpose.PRE_VOTE and sent.ok is not False
        if not (is_proposed or (sent.purpose is Purpose.VOTE and sent.ok is None)):
            self._see_term(sent.term)
        if sent.term == self.term and self.role != "leader" and sent.is_of_leader:
            self.role, self.leader = "follower", sent.sender

    def follow(self, step: Step, numbers: Mapping[str, int]) -> None:
        """Take the messages of one of the node's steps in a journal."""
        if step.cause and step.cause.purpose:
            self.received(step.cause)
        for sent in step.sent:
            if sent.purpose:
                self.sent(sent, numbers[sent.dest])

    def acknowledged(self) -> None:
        """Note a success for a client. It shows a leader's commit before the next append does."""
        if self.role == "leader":
            self.commit = min(self.commit + 1, self.last)

    def claim(self) -> Claim:
        """Return the guess in the form of a status, without a life and a time."""
        return Claim(self._node, 0, 0, self.role, self.term, self.vote, self.commit, self.last)

    def group(self, voters: Iterable[int]) -> GroupSnapshot | None:
        """Return the guest's row for the node table; None while it has no role."""
        return group_of(self.claim(), voters, self.leader, self.elections) if self.role else None

    def _see_term(self, term: int) -> None:
        if term > self.term or not self.role:
            self.role, self.term, self.leader, self.vote = "follower", term, 0, None

    def _lead(self, append: Sent) -> None:
        """An append of an older term has waited for a sync. Without an election, a node is no leader of Raft."""
        if append.term < self.term or not self._has_campaigned:
            return
        self.role, self.term, self.leader = "leader", append.term, self._node
        self.commit = max(self.commit, append.commit or 0)
        self.last = max(self.last, self.commit, max(0, append.index or 0) + append.count)

    def _accept(self, reply: Sent, leader: int) -> None:
        self.role, self.leader = "follower", leader
        index, append = reply.index, reply.request
        if index is None and append is not None and append.index is not None:
            index = max(0, append.index) + append.count
        if index is not None:
            self.last = max(index, self.last if self._matched_in == self.term else self.commit)
            self._matched_in = self.term
        if append is not None:
            self.commit = max(self.commit, min(append.commit or 0, self.last))


class Guesses:
    """Reads the messages between the nodes, and keeps a `Guess` for each node in its present life. For a simulation."""

    def __init__(self, *, aims: bool) -> None:
        self.aims = aims
        """Whether the guesses stand in for statuses. The first status ends that."""
        self.latest: dict[int, Claim] = {}
        """As `Rules.latest`, while it `aims`. A node that has shown no role in its life is left out."""
        self.on_change: Callable[[Claim, Claim], None] = lambda *_: None
        """Gets what was inferred of a node before, and what is now."""
        self._reader = Reader()
        self._nodes: dict[int, Guess] = {}

    @property
    def is_raft(self) -> bool:
        """Whether it aims, and the messages so far are those of a Raft."""
        return self.aims and self._reader.is_raft

    def give_way(self) -> None:
        """Note that the program has sent a status."""
        self.aims = False
        self.latest.clear()

    def begin_life(self, node: int) -> None:
        """Forget what a node was before its start."""
        self._nodes[node] = Guess(node)
        self.latest.pop(node, None)

    def sent(self, sent: Sent, dest: int) -> None:
        """Read a message from one node to another, while it `aims`."""
        self._reader.read(sent, dest)
        if sent.purpose:
            self._nodes[sent.sender].sent(sent, dest)
            self._update(sent.sender)

    def received(self, sent: Sent, dest: int) -> None:
        """Take a message of Raft that arrives at a running node."""
        if self.aims:
            self._nodes[dest].received(sent)
            self._update(dest)

    def acknowledged(self, node: int) -> None:
        """Note that a node has told a client of a success."""
        self._nodes[node].acknowledged()
        self._update(node)

    def _update(self, node: int) -> None:
        before, claim = self.latest.get(node), self._nodes[node].claim()
        if claim != before and claim.role:
            self.latest[node] = claim
            # A first status may repeat a stored vote, but a first guess has just seen the vote being sent.
            self.on_change(before or replace(claim, role="", vote=None, commit=0), claim)


class HostGuess:
    """The `Guess` of a host on real time, which sees only the messages from and to its own guest."""

    def __init__(self, node: int) -> None:
        self.guess = Guess(node)
        self._node, self._reader = node, Reader()

    def sent(self, dest: int, kind: str, body: bytes) -> None:
        """Take a message of the guest to another node."""
        self._reader.read(sent := Sent(0, 0, self._node, "", "", kind, body), dest)
        if sent.purpose:
            self.guess.sent(sent, dest)

    def received(self, src: int, line: bytes) -> None:
        """Take the line of another node to the guest."""
        if (sent := self._reader.read_line(src, self._node, line)) and sent.purpose:
            self.guess.received(sent)
