"""What the audit has seen: the ordinary steps of Raft, and those that broke a rule."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cluster.check.audit.letters import Letter
from node.guest.rules import Rule

NO_RULE: Final = "The evidence points to no single rule."


class Offence(NamedTuple):
    """A step that broke a rule. With several `rules`, the messages do not tell which of them it was."""

    at_ns: int
    node: str
    text: str
    """Continues the node's name. Further lines give the evidence."""
    rules: tuple[Rule, ...]
    letter: Letter


class Deed(NamedTuple):
    """An ordinary step of Raft, which `letter` shows."""

    node: str
    topic: str
    """One of campaign, vote, win, append, store and commit."""
    text: str
    letter: Letter


@dataclass(slots=True)
class Findings:
    """What the checks have seen, in the order of time."""

    offences: list[Offence] = field(default_factory=list)
    """The first of each rule."""
    deeds: list[Deed] = field(default_factory=list)

    def accuse(self, letter: Letter, text: str, *rules: Rule) -> None:
        """Note that the sender of a message has broken one of these rules."""
        if all(one.rules != rules for one in self.offences):
            self.offences.append(Offence(letter.at_ns, letter.src, text, rules, letter))

    def tell(self, letter: Letter, topic: str, text: str) -> None:
        """Note what the sender of a message has done."""
        self.deeds.append(Deed(letter.src, topic, text, letter))


def conclusion(rules: tuple[Rule, ...]) -> str:
    """Return the one rule, or say that the evidence leaves a choice."""
    if len(rules) == 1:
        return rules[0].value
    choice = f" It fits each of these: {' '.join(rules)}" if rules else ""
    return NO_RULE + choice


def first_cause(offences: Sequence[Offence]) -> Offence | None:
    """Return the first offence. If that fits several rules, a later one may tell which of them it was."""
    if not offences:
        return None
    first = offences[0]
    if first.rules == (Rule.ANSWER,):  # a leader answers before it announces a wrong commit
        own = (x for x in offences if x.node == first.node and x.rules == (Rule.COMMITTED,))
        return next(own, first)
    return next((x for x in offences if len(x.rules) == 1 and x.rules[0] in first.rules), first)
