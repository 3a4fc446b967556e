"""What the audit has seen: the ordinary steps of Raft, and those that broke a rule."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, override

from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.rules import Rule
from cluster.external.maelstrom.wire import is_client

NO_RULE: Final = "The evidence points to no single rule."


class Offence(NamedTuple):
    """A step that broke a rule. With several `rules`, the messages do not tell which of them it was."""

    at_ns: int
    node: str
    text: str
    """Continues the node's name. Further lines give the evidence."""
    rules: tuple[Rule, ...]
    message: Sent
    is_proven: bool = True
    """If not, it is what such a breach looks like, but a right Raft may do it too."""

    @property
    def is_answer(self) -> bool:
        """Whether the step has answered a client."""
        return is_client(self.message.dest)

    @override
    def __str__(self) -> str:
        """Return the sentences that follow the node's name, without the last full stop."""
        text = f"{'breaks' if self.is_proven else 'may break'} a rule: it {self.text}"
        return text.replace("\n", ".\n").replace(":.\n", ":\n")


class Deed(NamedTuple):
    """An ordinary step of Raft, which `message` shows."""

    node: str
    topic: str
    """One of campaign, vote, win, append, store and commit."""
    text: str
    message: Sent


@dataclass(slots=True)
class Findings:
    """What the checks have seen, in the order of time."""

    offences: list[Offence] = field(default_factory=list)
    """The first of each rule, and the first proven one."""
    deeds: list[Deed] = field(default_factory=list)
    hasty_answers: list[Offence] = field(default_factory=list)
    """Every answer to a client that broke a rule, because each concerns only its own key."""

    def accuse(self, message: Sent, text: str, *rules: Rule, is_proven: bool = True) -> None:
        """Note that the sender of a message has broken one of these rules, or seems to."""
        offence = Offence(message.at_ns, message.origin, text, rules, message, is_proven)
        if offence.is_answer:
            self.hasty_answers.append(offence)
        if all(one.rules != rules or one.is_proven < is_proven for one in self.offences):
            self.offences.append(offence)

    def tell(self, message: Sent, topic: str, text: str) -> None:
        """Note what the sender of a message has done."""
        self.deeds.append(Deed(message.origin, topic, text, message))


def conclusion(rules: tuple[Rule, ...]) -> str:
    """Return the one rule, or say that the evidence leaves a choice."""
    if len(rules) == 1:
        return rules[0].value
    choice = f" It fits each of these: {' '.join(rules)}" if rules else ""
    return NO_RULE + choice


def first_cause(offences: Sequence[Offence]) -> Offence | None:
    """Return the first offence. A later one may prove it, or tell which of several rules it was."""
    if not offences:
        return None
    first = offences[0]
    if first.rules == (Rule.ANSWER,):  # a leader answers before it announces a wrong commit
        own = (x for x in offences if x.node == first.node and x.rules == (Rule.COMMITTED,))
        return max([*own, first], key=lambda x: x.is_proven)
    fitting = [x for x in offences if len(x.rules) == 1 and x.rules[0] in first.rules]
    alike = [x for x in offences if x.rules == first.rules]
    return max(fitting or alike, key=lambda x: x.is_proven)
