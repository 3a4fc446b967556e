"""Follows the roles that the messages of one run show. They aim faults and clients, and never decide a verdict."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from cluster.external.maelstrom.inference.messages import Reader
from cluster.external.maelstrom.inference.roles import Guess
from cluster.external.maelstrom.journal import Sent, Step
from cluster.external.maelstrom.rules import Claim


class Guesses:
    """Reads the messages between the nodes, and keeps a `Guess` for each node in its present life."""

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
        before, claim = self.latest.get(node), self._nodes[node].claim(0, 0)
        if claim != before and claim.role:
            self.latest[node] = claim
            # A first status may repeat a stored vote, but a first guess has just seen the vote being sent.
            self.on_change(before or replace(claim, role="", vote=None, commit=0), claim)


def follow(guess: Guess, step: Step, numbers: Mapping[str, int]) -> None:
    """Give the messages of a step in a journal to the guess of its node."""
    if step.cause and step.cause.purpose:
        guess.received(step.cause)
    for sent in step.sent:
        if sent.purpose:
            guess.sent(sent, numbers[sent.dest])
