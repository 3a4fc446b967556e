"""Reads the messages of a journal, and passes them to the audit of Raft's rules."""

from cluster.common.names import NodeNames
from cluster.external.maelstrom.inference.dialect import Dialect, is_of_clients
from cluster.external.maelstrom.inference.messages import Reader
from cluster.external.maelstrom.journal import Incident, Journal, Sent, Step
from cluster.external.maelstrom.wire import RAFTDECK, guest_numbers, is_client
from cluster.testing.check.audit.audit import Audit
from cluster.testing.check.audit.findings import Offence


class Inquiry:
    """The messages of one journal, and what they show. Only lin-kv is audited, because it needs consensus."""

    def __init__(self, nodes: int, workload: str, journal: Journal, end_ns: int) -> None:
        self.workload, self.journal, self.end_ns = workload, journal, end_ns
        self.names, numbers = NodeNames(nodes), guest_numbers(nodes)
        self.messages = self._messages()
        """All messages from and to nodes, in the order of the journal."""
        self.between_nodes = [
            x for x in self.messages if x.sender and numbers.get(x.dest, x.sender) != x.sender
        ]
        self.answers = self._answers()
        """The answers to each answered request of a client. The client takes the first."""
        reader = Reader()
        for message in self.between_nodes:
            reader.read(message, numbers[message.dest])
        self.dialect = Dialect(numbers, self.messages)
        self.unread = [
            x for x in self.between_nodes if not (self.dialect.understands(x) or is_of_clients(x))
        ]
        """They may be steps of Raft, in words that are not understood."""
        self.has_status = any(x.dest == RAFTDECK for x in self.messages)
        self.gaps = [x.at_ns for x in journal if isinstance(x, Incident) and x.kind == "gap"]
        self.audit = Audit(numbers, self.dialect)
        """What was known of the nodes may be wrong after a gap, so a new audit begins there."""
        self.offences: list[Offence] = []
        self.hasty_answers: list[Offence] = []
        if workload == "lin-kv":
            self._audit()

    def _messages(self) -> list[Sent]:
        found: dict[Sent, None] = {}
        for step in (x for x in self.journal if isinstance(x, Step)):
            if step.cause and step.cause not in found:
                step.cause.origin, found[step.cause] = step.cause.src, None
            for sent in step.sent:
                sent.origin, sent.step, found[sent] = self.names(step.node), step, None
        return list(found)

    def _answers(self) -> dict[Sent, list[Sent]]:
        requests: dict[tuple[str, str | None], Sent] = {}
        answers: dict[Sent, list[Sent]] = {}
        for x in self.messages:
            if is_client(x.origin):
                requests[x.origin, x.msg_id] = x
            elif is_client(x.dest) and (request := requests.get((x.dest, x.reply_to))):
                answers.setdefault(request, []).append(x)
        return answers

    def _audit(self) -> None:
        started: set[int] = set()
        for entry in self.journal:
            if isinstance(entry, Step):
                if entry.cause:
                    self.audit.received(entry.cause, entry.at_ns)
                for sent in entry.sent:
                    self.audit.sent(sent)
            elif entry.kind == "gap":
                self._keep_offences()
                self.audit = Audit(self.audit.members, self.dialect)
            elif entry.kind == "power":
                self.audit.power_failed(self.names(entry.nodes[0]), entry.lost)
            elif entry.kind == "start" and entry.nodes[0] in started:
                self.audit.restarted(self.names(entry.nodes[0]), entry.at_ns)
            elif entry.kind == "start":
                started.add(entry.nodes[0])
        self._keep_offences()

    def _keep_offences(self) -> None:
        self.offences += self.audit.found.offences
        self.hasty_answers += self.audit.found.hasty_answers
