"""Selects the broken rules that can lead to a failure. A program may have several mistakes, and fail by only one.

| Failure | Breaches that cannot lead to it |
|---|---|
| a wrong answer | later steps; answers for other keys; a second vote, if no term had two leaders; all others, if the answer itself breaks the rule for reads |
| a check of terms, votes or leaders | those of logs, commits and reads |
| a stall | answers to clients |
"""

from collections.abc import Sequence
from typing import Final

from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.rules import ONE_LEADER, ONE_VOTE, TERM_RISES, VOTES_KEPT, Rule
from cluster.testing.check.audit.findings import Offence
from cluster.testing.check.audit.inquiry import Inquiry

ELECTION_CHECKS: Final = (ONE_LEADER, ONE_VOTE, VOTES_KEPT, TERM_RISES)
"""No log and no answer can fail these."""
_OF_ONE_VOTE: Final = frozenset({Rule.ONE_VOTE, Rule.VOTE_STORED})
_OF_ELECTIONS: Final = _OF_ONE_VOTE | {
    Rule.TERM_RISES,
    Rule.NEWER_TERM,
    Rule.NEW_TERM,
    Rule.OLDER_TERM,
    Rule.ELECTED,
    Rule.TERM_STORED,
    Rule.SYNCED,
}


def behind_check(inquiry: Inquiry, check: str) -> list[Offence]:
    """Return the offences that can fail a check, if no single answer is known to be wrong."""
    if check in ELECTION_CHECKS:
        return [x for x in inquiry.offences if _OF_ELECTIONS.intersection(x.rules)]
    if Rule.behind(check):  # it checks statuses, and a read changes none
        return [x for x in inquiry.offences if x.rules != (Rule.READ,)]
    return inquiry.offences


def behind_stall(inquiry: Inquiry) -> list[Offence]:
    """Return the offences that can stop the nodes. An answer to a client cannot."""
    return [x for x in inquiry.offences if not x.is_answer]


def behind_answer(inquiry: Inquiry, request: Sent, blamed: Sequence[Sent]) -> list[Offence]:
    """Return the offences that can explain the answer to a request. The check has named the requests in `blamed`."""
    answer, key = inquiry.answers[request][0], request.fields.get("key")
    of_key = {y[0]: x for x, y in inquiry.answers.items() if x.fields.get("key") == key}
    hasty = [x for x in inquiry.hasty_answers if x.message in of_key and x.at_ns <= answer.at_ns]
    if own := [x for x in hasty if x.message is answer and x.rules == (Rule.READ,)]:
        return own
    hasty.sort(key=lambda x: (x.is_proven, of_key[x.message] in blamed))
    found = []
    for offence in (x for x in inquiry.offences if x.at_ns <= answer.at_ns):
        if offence.is_answer:
            found += [x for x in hasty if x.rules == offence.rules][-1:]
        elif not _OF_ONE_VOTE.issuperset(offence.rules) or _may_have_rivals(inquiry):
            found.append(offence)
    return found


def can_fail(inquiry: Inquiry, rule: Rule, check: str) -> bool:
    """Tell whether the breach of a rule can fail a check of statuses, or else make an answer wrong."""
    if check in ELECTION_CHECKS:
        return rule in _OF_ELECTIONS
    return rule not in _OF_ONE_VOTE or _may_have_rivals(inquiry)


def _may_have_rivals(inquiry: Inquiry) -> bool:
    """A second vote harms no data until some term has two leaders."""
    terms = [term for _, term in inquiry.audit.replication.reigns]
    return bool(inquiry.gaps or inquiry.unread) or len(set(terms)) < len(terms)
