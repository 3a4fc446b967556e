"""Takes the messages of a run in the order of time, and passes them to the checks.

These steps are allowed, and never accused:

| Subject | Steps |
|---|---|
| Elections | a pre-vote; a refused vote in the voter's older term, while it follows a leader; a transfer of leadership; a vote that is granted again after the term's leader has extended the voter's log |
| Order | a request that leaves its sender late; one reply to several appends; a reply that repeats the request's term |
| Logs | a heartbeat that compares no logs; a snapshot; the removal of entries that the leader lacks |
| Commits | a commit before the leader's own sync; an older term's entry that every voter has; a commit index that restarts at 0 |
| Reads | a read under a lease, until a later leader has announced a commit or acknowledged a write |

A refused append, or a shorter log in the first status after a restart, is only a `may break`: the node may be busy,
or still read its log.
"""

from collections.abc import Iterable
from typing import Final

from cluster.external.maelstrom.inference.dialect import Dialect, is_of_clients
from cluster.external.maelstrom.journal import NO_ENTRY, Purpose, Sent
from cluster.external.maelstrom.rules import Rule
from cluster.external.maelstrom.services import ErrorCode
from cluster.external.maelstrom.wire import RAFTDECK, WAL, is_client
from cluster.testing.check.audit.elections import Elections
from cluster.testing.check.audit.findings import Findings
from cluster.testing.check.audit.members import Member, Write
from cluster.testing.check.audit.replication import Replication
from wal.common.quantities import MS

_AT_ONCE_NS: Final = 2 * MS
"""On real time, a node writes to wal within this time after the message that causes it."""


class Audit:
    """Follows one run of lin-kv. The result is in `found`."""

    def __init__(self, names: Iterable[str], dialect: Dialect) -> None:
        self._found, self._is_raft = Findings(), False
        self.members = {name: Member(name) for name in names}
        self._elections = Elections(self.members, self._found, dialect)
        self.replication = Replication(self.members, self._found, dialect)
        self._requests: dict[tuple[str, str, str | None], tuple[Sent, int]] = {}
        """By node, client and id: a request, and the node's last index when it arrived."""
        self._operations: set[object] = set()
        self._dialect = dialect
        self._unread: set[Sent] = set()

    @property
    def found(self) -> Findings:
        """What the messages show; nothing, unless one of them was of Raft alone."""
        return self._found if self._is_raft else Findings()

    def sent(self, message: Sent) -> None:
        """Take a message that a node sends to anybody."""
        node = self.members[message.origin]
        if message.dest == WAL and message.kind == "sync":
            node.syncing.append(len(node.writes))
        elif message.dest == WAL and message.kind != "read":
            is_caused = message.at_ns - node.heard_ns <= _AT_ONCE_NS
            node.writes.append(Write(message, node.heard if is_caused else None))
        elif message.dest == RAFTDECK:
            self.replication.reported(message)
        elif is_client(message.dest):
            self._answer(node, message)
        elif message.dest != message.origin:
            self._to_peer(node, message)

    def _to_peer(self, node: Member, message: Sent) -> None:
        is_read = self._dialect.understands(message)
        if is_read and message.purpose is Purpose.PRE_VOTE:  # it promises nothing
            return
        if is_read and self._elections.sent(message):
            self._is_raft |= _is_of_raft_alone(message)
            self.replication.sent(message)
            return
        if not is_read:
            node.forwarded_ns = message.at_ns
        if message.dest in self.members and (is_read or not is_of_clients(message)):
            self._unread.add(message)
            node.has_sent_unread |= not message.is_reply

    def received(self, message: Sent, at_ns: int) -> None:
        """Take a message, or a copy of it, that a node reads."""
        node = self.members[message.dest]
        if message.origin == WAL:
            if message.kind == "sync_ok" and node.syncing:
                node.synced = node.syncing.popleft()
            node.restored += len(message.fields.get("entries", ()))
            return
        node.heard, node.heard_ns = message, at_ns
        if is_client(message.origin):
            if message.operation not in self._operations:  # a retry may be answered at once
                self._requests[node.name, message.origin, message.msg_id] = message, node.tip.number
            self._operations.add(message.operation)
        elif message.origin != node.name:
            node.peer_ns = at_ns
            if message in self._unread:
                node.unread_ns = at_ns
                self.replication.received_unread(message, at_ns)
            elif self._dialect.understands(message) and message.purpose is not Purpose.PRE_VOTE:
                if not message.is_reply:
                    node.receive(message, at_ns)
                self._elections.received(message, at_ns)
                self.replication.received(message, at_ns)

    def power_failed(self, name: str, lost: str = "") -> None:
        """Note that a node has lost what it had not synced. `lost` says that of its own files, if it is known."""
        node = self.members[name]
        node.power_cut_life = node.life
        if lost:
            node.file_loss = node.life, lost

    def restarted(self, name: str, at_ns: int) -> None:
        """Note that a node begins a further life."""
        self.members[name].restart(at_ns)

    def _answer(self, node: Member, reply: Sent) -> None:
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

    def _read_alone(self, node: Member, request: Sent, reply: Sent) -> None:
        """A lease allows this, but only until another leader commits."""
        if self._dialect.has_lone_voter:  # it may lead without any message
            return
        own = self.replication.reign_of(node.name)
        for (leader, term), reign in self.replication.reigns.items():
            is_later = own is None or own.first.term < term
            if is_later and reign.shown_commit_ns and reign.shown_commit_ns < request.at_ns:
                led = f"It last led in term {own.first.term}" if own else "It has never led"
                text = (
                    f"answers {request.origin}'s {request} with {reply}, without a message of another node"
                    f"\n{led}, and {leader} has committed entries in term {term} before that read"
                )
                self._found.accuse(reply, text, Rule.READ)

    def _acknowledge(self, node: Member, request: Sent, reply: Sent, last: int) -> None:
        """The entry of a write lies behind `last`, which its leader had when the request arrived."""
        logs = self.replication
        if (reign := logs.reign_of(node.name)) is None:
            return
        if request.at_ns < reign.first.at_ns or node.tip.term > reign.first.term:
            return
        last = reign.inherited if last == NO_ENTRY else last
        if logs.is_deposed(reign) or node.forwarded_ns >= request.at_ns:
            return
        reign.shown_commit_ns = reign.shown_commit_ns or reply.at_ns
        if not logs.can_count:
            return
        if (logs.committed or 0) > last:
            logs.vouch(node, reign, reply, last + 1)
        else:
            text = (
                f"acknowledges {request.origin}'s {request}, although no entry after {last} is committed"
                f"\nIts log reached entry {last} before that request. {logs.confirmations(reign)}"
            )
            if (heard := node.heard) and heard.is_reply:
                text += f"\nIts last message before the answer was {heard.origin}'s {heard}"
            self._found.accuse(
                reply, text, Rule.ANSWER, is_proven=logs.lacks_majority(reign, last + 1)
            )


def _is_of_raft_alone(message: Sent) -> bool:
    """Paxos and stores with a fixed primary have messages like Raft's, but other rules."""
    if message.is_reply:
        return message.purpose is Purpose.VOTE
    return message.purpose is Purpose.APPEND and (
        message.index_term is not None or message.index is None
    )
