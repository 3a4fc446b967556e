"""Surveys all messages of a run, and tells which of them the audit can rely on, and who votes.

Names can mislead. Where a program's use of a message or a field contradicts its name, nothing is concluded from it.

The audit concludes less where it cannot be sure what a message means:

| If | Then |
|---|---|
| a message between nodes is not understood, and does not just forward a request | it may be any vote, confirmation or append; the story names its type |
| a pre-vote cannot be told from a vote | votes and majorities are not checked |
| the voters change | majorities are not checked |
| no status names the `voters` | nodes that no candidate asks are learners; if the result depends on a node that never votes or campaigns, it is a `may break` |
| indexes count from 0 in some fields and from 1 in others | only terms and votes are checked |
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from cluster.external.maelstrom.inference.messages import marks_of, names_other_work
from cluster.external.maelstrom.journal import NO_ENTRY, Purpose, Sent
from cluster.external.maelstrom.wire import RAFTDECK, is_client

_OF_CLIENT: Final = re.compile(rb'"(key|c\d+|(read|write|cas)_ok)"')
_OF_TERM: Final = re.compile(rb"term|epoch|view|ballot|gen", re.IGNORECASE)
_OF_ELECTION: Final = (Purpose.VOTE, Purpose.PRE_VOTE)


class Dialect:
    """How one program speaks Raft."""

    def __init__(self, names: Collection[str], messages: Sequence[Sent]) -> None:
        read = [x for x in messages if x.purpose not in (None, Purpose.OTHER)]
        self._has_clear_votes = _are_votes_clear(read)
        self._flagged = {(x.kind, x.purpose) for x in read if x.ok and b"true" in x.body}
        campaigns = [x for x in read if x.purpose is Purpose.VOTE and not x.is_reply]
        self._has_term_0 = any(x.term == 0 for x in campaigns)
        known = [x for x in read if self.understands(x)]
        appends = [x for x in known if x.purpose is Purpose.APPEND and not x.is_reply]
        self.has_leader = any(x.is_of_leader for x in known)
        self.has_later_term = any(x.term for x in campaigns)
        starts = {min(x.index, 0) for x in read if x.index is not None and x.index_term == 0}
        self.has_indexes = len(starts) <= 1 and _follow_the_campaign(appends, campaigns)
        """False if the program counts from 0 in some fields and from 1 in others, or names another entry."""
        self.has_commit = NO_ENTRY not in starts or all(x.commit == NO_ENTRY for x in appends[:1])
        """False if its commit index is a count of entries."""
        self.has_match = _is_match(appends, known)
        """Whether the index in a reply is the last entry that it confirms."""
        reported = _reported_voters(names, messages)
        asked = _asked(known)
        electorates = reported or asked or {frozenset(names)}
        is_elected = not any(x.is_of_leader for x in known[:1]) and bool(asked)
        is_asked_to_change = any(is_client(x.origin) and "member" in x.kind for x in messages)
        self.can_count = len(electorates) == 1 and is_elected and not is_asked_to_change
        """Whether the voters are known, and stay the same. Libraries differ in when a change takes effect."""
        self.has_lone_voter = any(len(each) == 1 for each in electorates)
        self.voters = frozenset[str]().union(*electorates)
        active = (x.origin for x in known if x.purpose in _OF_ELECTION and not x.refuses)
        self._shown = self.voters if reported else self.voters.intersection(active)

    def understands(self, message: Sent) -> bool:
        """Tell whether the meaning of a message is certain enough for the checks."""
        if message.purpose in (None, Purpose.OTHER) or message.is_vague:
            return False
        if message.purpose in _OF_ELECTION and not self._has_clear_votes:
            return False
        if (
            message.is_of_leader
        ):  # one struct for all messages gives a proposal the fields of an append
            return message.term > 0 or self._has_term_0
        is_flag_missing = (message.kind, message.purpose) in self._flagged  # Go leaves out false
        return not (message.ok and is_flag_missing and b"true" not in message.body)

    def is_majority(self, names: Iterable[str]) -> bool:
        """Tell whether these nodes include a majority of the voters."""
        return 2 * len(self.voters.intersection(names)) > len(self.voters)

    def may_be_majority(self, names: Collection[str]) -> bool:
        """As `is_majority`, if each node that has neither campaigned nor voted is a learner."""
        own = self.voters.intersection(names)
        return 2 * len(own) > len(self._shown | own)


def is_of_clients(message: Sent) -> bool:
    """Tell whether a message between nodes only forwards a request or its answer, or serves a read."""
    if is_client(message.src) or names_other_work(message.kind):
        return True
    is_forwarded = _OF_CLIENT.search(message.body) and not _OF_TERM.search(message.body)
    return bool(is_forwarded) and not message.is_cut


def _are_votes_clear(read: Sequence[Sent]) -> bool:
    """Of two sorts of requests for votes, one may be a pre-vote. And one sort of reply may answer both."""
    asks = {marks_of(x) for x in read if x.purpose is Purpose.VOTE and not x.is_reply}
    unnamed = (x for x in read if x.purpose in _OF_ELECTION and x.is_reply and not x.reply_to)
    replies = {(marks_of(x)[0], x.purpose) for x in unnamed}
    return len(asks) <= 1 and len(replies) == len(dict(replies))


def _follow_the_campaign(appends: Sequence[Sent], campaigns: Sequence[Sent]) -> bool:
    """The first leader must name the end of its log in an append as it did in its campaign."""
    first = [x for x in appends if x.count and x.term == appends[0].term]
    ends = [
        x.index
        for x in campaigns
        if first and (x.origin, x.term) == (first[0].origin, first[0].term)
    ]
    starts = [x.index for x in first if x.index is not None]
    return not (starts and ends) or ends[0] is None or min(starts) <= ends[0]


def _is_match(appends: Sequence[Sent], known: Sequence[Sent]) -> bool:
    """Some followers report where their log ended before the append, or what they have synced."""
    entries = next((x for x in appends if x.count and x.end is not None), None)
    if entries is None:
        return True
    later = known[known.index(entries) :]
    replies = (x for x in later if x.agrees and x.purpose is Purpose.APPEND and x.request)
    first = next((x for x in replies if x.request and x.request.count), None)
    return first is None or first.index is None or first.index >= (entries.end or 0)


def _reported_voters(names: Collection[str], messages: Sequence[Sent]) -> set[frozenset[str]]:
    """A list that only leaders and candidates send may be that of their votes, unless it names a lone voter."""
    statuses = [x.fields for x in messages if x.dest == RAFTDECK and b'voters"' in x.body]
    lists = (x.get(name) for x in statuses for name in ("voters", "old_voters"))
    found = {
        frozenset(each)
        for each in lists
        if each and type(each) is list and all(type(x) is str and x in names for x in each)
    }
    is_shared = any(
        x.get("voters") for x in statuses if x.get("role") not in ("leader", "candidate")
    )
    return found if is_shared or len(found) > 1 else {each for each in found if len(each) == 1}


def _asked(known: Sequence[Sent]) -> set[frozenset[str]]:
    """Return the sets of nodes that have taken part in a campaign. A candidate need not ask learners."""
    campaigns: defaultdict[tuple[str, int], set[str]] = defaultdict(set)
    for x in known:
        if x.purpose is Purpose.VOTE and not x.is_reply:
            campaigns[x.origin, x.term] |= {x.origin, x.dest}
    return set(map(frozenset, campaigns.values()))
