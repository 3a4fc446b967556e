"""Takes the messages of a run in the order of time, and passes them to the checks."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from cluster.check.audit.elections import Elections
from cluster.check.audit.letters import NO_ENTRY, Letter, Purpose
from cluster.check.audit.members import Member, Write
from cluster.check.audit.replication import Replication
from cluster.check.audit.rules import Findings
from node.guest.rules import Rule
from node.guest.services import ErrorCode
from node.guest.wire import RAFTDECK, WAL, is_client
from wal.common.quantities import MS

_AT_ONCE_NS: Final = 2 * MS
"""On real time, a node writes to wal within this time after the message that causes it."""
_UNCHECKED: Final = (Purpose.OTHER, Purpose.PRE_VOTE)


class Audit:
    """Follows one run of lin-kv. The result is in `found`."""

    def __init__(self, names: Iterable[str]) -> None:
        self._found, self._is_raft = Findings(), False
        self.members = {name: Member(name) for name in names}
        self._elections = Elections(self.members, self._found)
        self.replication = Replication(self.members, self._found)
        self._requests: dict[tuple[str, str, str | None], tuple[Letter, int]] = {}
        """By node, client and id: a request, and the node's last index when it arrived."""
        self._operations: set[object] = set()

    @property
    def found(self) -> Findings:
        """What the messages show; nothing, unless one of them was of Raft alone."""
        return self._found if self._is_raft else Findings()

    def sent(self, letter: Letter) -> None:
        """Take a message that a node sends to anybody."""
        node = self.members[letter.src]
        if letter.dest == WAL and letter.kind == "sync":
            node.syncing.append(len(node.writes))
        elif letter.dest == WAL and letter.kind != "read":
            is_caused = letter.at_ns - node.heard_ns <= _AT_ONCE_NS
            node.writes.append(Write(letter, node.heard if is_caused else None))
        elif letter.dest == RAFTDECK:
            self.replication.reported(letter)
        elif is_client(letter.dest):
            self._answer(node, letter)
        elif letter.purpose not in _UNCHECKED and letter.dest != letter.src:
            self._is_raft |= _is_of_raft_alone(letter)
            self._elections.sent(letter)
            self.replication.sent(letter)

    def received(self, letter: Letter, at_ns: int) -> None:
        """Take a message, or a copy of it, that a node reads."""
        node = self.members[letter.dest]
        if letter.src == WAL:
            if letter.kind == "sync_ok" and node.syncing:
                node.synced = node.syncing.popleft()
            node.restored += len(letter.fields.get("entries", ()))
            return
        node.heard, node.heard_ns = letter, at_ns
        if letter.src in self.members and letter.src != node.name:
            node.peer_ns = at_ns
        if is_client(letter.src):
            if letter.operation not in self._operations:  # a retry may be answered at once
                self._requests[node.name, letter.src, letter.msg_id] = letter, node.tip.number
            self._operations.add(letter.operation)
        elif letter.purpose not in _UNCHECKED and letter.dest != letter.src:
            if not letter.is_reply:
                node.receive(letter, at_ns)
            self._elections.received(letter, at_ns)
            self.replication.received(letter, at_ns)

    def power_failed(self, name: str, lost: str = "") -> None:
        """Note that a node has lost what it had not synced. `lost` says that of its own files, if it is known."""
        node = self.members[name]
        node.power_cut_life = node.life
        if lost:
            node.file_loss = node.life, lost

    def restarted(self, name: str, at_ns: int) -> None:
        """Note that a node begins a further life."""
        self.members[name].restart(at_ns)

    def _answer(self, node: Member, reply: Letter) -> None:
        if (asked := self._requests.pop((node.name, reply.dest, reply.reply_to), None)) is None:
            return
        request, last = asked
        is_served = (
            reply.kind == "read_ok" or reply.fields.get("code") == ErrorCode.KEY_DOES_NOT_EXIST
        )
        if reply.kind in ("write_ok", "cas_ok"):
            self._acknowledge(node, request, reply, last)
        elif request.kind == "read" and is_served and node.peer_ns < request.at_ns:
            self._read_alone(node, request, reply)

    def _read_alone(self, node: Member, request: Letter, reply: Letter) -> None:
        """A lease allows this, but only until another leader commits."""
        own = self.replication.reign_of(node.name)
        for (leader, term), reign in self.replication.reigns.items():
            is_later = own is None or own.first.term < term
            if is_later and reign.own_commit_ns and reign.own_commit_ns < request.at_ns:
                led = f"It last led in term {own.first.term}" if own else "It has never led"
                text = (
                    f"answers {request.src}'s {request} with {reply}, without a message of another node"
                    f"\n{led}, and {leader} has committed entries in term {term} before that read"
                )
                self._found.accuse(reply, text, Rule.READ)

    def _acknowledge(self, node: Member, request: Letter, reply: Letter, last: int) -> None:
        """The entry of a write lies behind `last`, which its leader had when the request arrived."""
        logs = self.replication
        if (reign := logs.reign_of(node.name)) is None:
            return
        if request.at_ns < reign.first.at_ns or node.tip.term > reign.first.term:
            return
        last = reign.inherited if last == NO_ENTRY else last
        if (logs.committed or 0) > last:
            logs.vouch(node, reign, reply, last + 1)
        elif not logs.is_deposed(reign):
            text = (
                f"acknowledges {request.src}'s {request}, although no entry after {last} is committed"
                f"\nIts log reached entry {last} before that request. {logs.confirmations(reign)}"
            )
            if (heard := node.heard) and heard.is_reply:
                text += f"\nIts last message before the answer was {heard.src}'s {heard}"
            self._found.accuse(reply, text, Rule.ANSWER)


def _is_of_raft_alone(letter: Letter) -> bool:
    """Paxos and stores with a fixed primary have messages like Raft's, but other rules."""
    if letter.is_reply:
        return letter.purpose is Purpose.VOTE
    return letter.purpose is Purpose.APPEND and (
        letter.index_term is not None or letter.index is None
    )
