"""Checks the status messages of all guests against the rules of Raft, one message at a time. No I/O.

The supervisor and the simulator both use it. It demands only what every correct Raft does:

- The statuses of one node arrive in order, but those of different nodes in any order. Any may be left out.
- A node may report what it has not yet synced, so nothing of one life is demanded of the next.
- A node may learn late that it has won an old term, so a leader is compared only with older terms.
- A field that a status lacks is unknown, and not 0.
- A node may use new voters from their append or from their commit, so voters are compared only where both agree.
- `voters` was a free field, and may list votes or peers. Until a program changes members, it can only excuse a node.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Self, override

import msgspec

ONE_LEADER: Final = "one leader per term"
VOTES_KEPT: Final = "votes are kept"
ONE_VOTE: Final = "one vote per term"
TERM_RISES: Final = "the term never falls"
COMMIT_RISES: Final = "the commit index never falls"
ENTRIES_KEPT: Final = "committed entries are kept"
LEADER_COMPLETE: Final = "a leader has all commits"
CATCH_UP: Final = "followers catch up"
SAME_VOTERS: Final = "the log decides the voters"
CHANGES_KEPT: Final = "changes of members are kept"
TERMS_MAX: Final = 16_000
"""Terms that are remembered, with about 1 KB each."""
_COMPARED_MAX: Final = 64
"""A leader is compared with so many older terms."""
_SETTLED_MAX: Final = 1000
"""The voters of so many indexes are remembered."""


class Rule(StrEnum):
    """The rules of Raft, for the checks of statuses and the audit of messages.

    A row has the rule as a user reads it, with its section of the Raft paper; how a program keeps it; and the
    checks of statuses that its breach can fail.
    """

    hint: str
    checks: tuple[str, ...]

    def __new__(cls, text: str, hint: str = "", *checks: str) -> Self:
        """Make a row. Its value is its text."""
        rule = str.__new__(cls, text)
        rule._value_, rule.hint, rule.checks = text, hint, checks
        return rule

    @classmethod
    def behind(cls, check: str) -> list[Rule]:
        """Return the rules whose breach can fail a check."""
        return [rule for rule in cls if check in rule.checks]

    TERM_RISES = (
        "A node takes the term of a message only if it is newer (section 5.1).",
        "Take the term of a message only if it is newer. Send statuses in the order of the changes.",
        TERM_RISES,
    )
    NEWER_TERM = "A node that sees a newer term takes it, and becomes a follower (section 5.1)."
    NEW_TERM = "A candidate begins a new term, and votes for itself in it (section 5.2)."
    ONE_VOTE = (
        "A node votes once per term, and a candidate has voted for itself (section 5.2).",
        "Grant a vote only if you have voted for nobody else in this term. A candidate has voted for itself.",
        ONE_VOTE,
    )
    VOTE_LOG = (
        "A node votes only for a log that is at least as new as its own: compare the terms of the last entries first, and then the lengths (section 5.4.1).",
        "Vote only for a log that is at least as new as yours.",
        LEADER_COMPLETE,
    )
    ELECTED = "A candidate leads only after a majority of different nodes has granted it a vote in its present term (section 5.2)."
    PREVIOUS = "A follower takes entries only if its entry before them has the term that the leader names (section 5.3)."
    TAKES = "A follower takes the entries that continue its log, and keeps them (section 5.3)."
    KEEPS = (
        "A follower removes entries only if one conflicts with the leader's (section 5.3).",
        "Remove entries only if one conflicts with the leader's, because a message can be a late copy.",
        ENTRIES_KEPT,
    )
    OLDER_TERM = (
        "A node refuses a request whose term is older than its own (section 5.1).",
        "Refuse the entries of an older term's leader.",
        ENTRIES_KEPT,
    )
    REPLACES = "A follower replaces an entry whose term differs from the leader's (section 5.3)."
    OWN_TERM = (
        "A leader counts copies only for an entry of its own term (section 5.4.2).",
        "Commit by counting only an entry of your own term.",
        ENTRIES_KEPT,
        LEADER_COMPLETE,
    )
    COMMITTED = (
        "A leader commits an entry only after a majority has confirmed it in the leader's present term (section 5.3).",
        "A majority must have stored, synced and confirmed it.",
        LEADER_COMPLETE,
    )
    FOLLOWER_COMMIT = "A follower commits up to the leader's commit index, and only entries that are known to match the leader's (Figure 2)."
    LEARNS_COMMIT = (
        "A follower takes the commit index from each message of its leader (Figure 2).",
        "A follower learns the commit index from the leader's messages, also from heartbeats. Send a status whenever it changes.",
        CATCH_UP,
    )
    COMMIT_RISES = (
        "A node keeps the higher commit index if a message brings a lower one (Figure 2).",
        "A late message, or a new leader, can bring an older commit index. Keep the higher one.",
        COMMIT_RISES,
    )
    ANSWER = "A node acknowledges a write only after its entry is committed (section 5.3)."
    EXECUTES = "Every node executes each committed entry once, in the order of the log, and with the same result (section 5.3)."
    OWN_ENTRY = "A request gets the result of its own entry, and not of another one that has taken its index (section 8)."
    ONCE = "A request takes effect once, and its retries get the same answer (Raft thesis, section 6.3)."
    READ = "A node answers a read only after a majority has confirmed its leader (section 8)."
    READ_OWN_TERM = "A new leader serves reads only after it has committed an entry of its own term (section 8)."
    TERM_STORED = "A node stores its term, and reads it back after a restart (Figure 2)."
    VOTE_STORED = (
        "A node stores its vote, and reads it back after a restart (Figure 2).",
        "",
        VOTES_KEPT,
    )
    LOG_STORED = "A node stores its entries, and reads them back after a restart (Figure 2)."
    SYNCED = "A node relies on what it has stored only after the sync has ended (Figure 2)."
    VOTERS = (
        "A node uses the voters of the newest change in its log, or else those of its snapshot (Raft thesis, section 4.1).",
        "Find the voters again after a restart, after entries were removed, and after a snapshot was installed. A snapshot has the voters of its own index.",
        SAME_VOTERS,
    )
    CHANGED = (
        "A leader acknowledges a membership change only after its entry is committed (Raft thesis, section 4.1).",
        "Acknowledge a change only after its commit. Keep the voters in each snapshot, and restore them from it.",
        CHANGES_KEPT,
    )


class _Keywords(msgspec.Struct, frozen=True, kw_only=True):
    """The keyword-only fields of `Claim`. msgspec can declare them only in a base class."""

    applied: int | None = None
    voters: tuple[int, ...] | None = None
    """Sorted. Empty if the node knows none yet."""
    old_voters: tuple[int, ...] | None = None
    """The outgoing voters of a joint change."""
    are_voters_certain: bool = True
    """False if the program may mean something else than its members by `voters`."""


class Claim(_Keywords, frozen=True):
    """One status. None: the node has not said. `life` changes with each start of the node."""

    node: int
    life: int
    at_ms: int
    role: str
    term: int
    vote: int | None = None
    """0 for nobody."""
    commit: int | None = None
    last: int | None = None

    def electorates(self, nodes: int) -> tuple[tuple[int, ...], ...]:
        """Return the sets of nodes of which this node needs a majority each. Without `voters`, all nodes vote."""
        if self.voters is None:
            return (tuple(range(1, nodes + 1)),)
        return tuple(filter(None, (self.voters, self.old_voters)))

    def falls_below(self, before: Claim) -> bool:
        """Tell whether the commit index or the end of the log is lower than in an earlier status."""
        return (self.commit or 0) < (before.commit or 0) or (self.last or 0) < (before.last or 0)


class Breach(msgspec.Struct, frozen=True):
    """A broken rule. `at_ms` is that of the status which showed it."""

    rule: str
    text: str
    at_ms: int

    def applies_to(self, workload: str) -> bool:
        """Tell whether it fails a run. Only lin-kv needs consensus; elsewhere the numbers may mean anything."""
        return workload == "lin-kv" or self.rule in (ONE_LEADER, VOTES_KEPT)

    @property
    def advice(self) -> str:
        """How a program keeps the rule; empty if a breach has too many causes."""
        return " ".join(rule.hint for rule in Rule.behind(self.rule))

    @override
    def __str__(self) -> str:
        return f"{self.text}\nhint: {self.advice}" if self.advice else self.text


@dataclass(slots=True)
class _Term:
    won: Claim | None = None
    committed: Claim | None = None
    """The status with the highest commit index."""
    votes: set[tuple[int, int]] = field(default_factory=set)
    forgetful: set[int] = field(default_factory=set)


class Rules:
    """Follows one cluster."""

    def __init__(self, nodes: int, name: Callable[[int], str]) -> None:
        self.breaches: dict[str, Breach] = {}
        """The first breach of each rule, in the order in which they were found."""
        self.latest: dict[int, Claim] = {}
        self.led_commit = 0
        """What the newest leader has committed while it led; 0 if it has reported no such progress."""
        self.electorates: set[tuple[int, ...]] = set()
        """Each set of voters that a status has named."""
        self._nodes, self._name = nodes, name
        self._settled: dict[int, Claim] = {}
        """By index, the first status with voters whose whole log was applied there."""
        self._are_voters_certain = self._ignores_voters = False
        self._terms: dict[int, _Term] = {}
        self._led_term = -1
        self._commits: dict[int, int] = {}
        """The highest commit index of each node in its present life."""
        self._is_log_lost = False
        """Raft promises nothing about entries once a node has returned without its log."""

    def take(self, claim: Claim) -> None:
        """Check one status, and add to `breaches`."""
        if (term := self._terms.get(claim.term)) is None:
            if len(self._terms) >= TERMS_MAX:
                del self._terms[next(iter(self._terms))]
            term = self._terms[claim.term] = _Term()
        self._are_voters_certain |= claim.voters is not None and claim.are_voters_certain
        is_own_vote = claim.role != "leader" and len(claim.voters or ()) == 1
        if not self._are_voters_certain and (self._ignores_voters or is_own_vote):
            claim = _without_voters(claim)
        before, self.latest[claim.node] = self.latest.get(claim.node), claim
        if claim.voters:
            self.electorates.update(claim.electorates(self._nodes))
        if claim.role == "leader":
            self._check_leader(claim, term)
        self._check_vote(claim, term)
        if before is not None and before.life == claim.life:
            self._check_life(before, claim)
        elif self._commits.pop(claim.node, 0) and not claim.last:
            self._is_log_lost = True
        if claim.commit:
            self._commits[claim.node] = max(claim.commit, self._commits.get(claim.node, 0))
            if term.committed is None or claim.commit > (term.committed.commit or 0):
                term.committed = claim
                for later in self._between(claim.term + 1, self._led_term + 1):
                    self._check_complete(later.won, claim, claim)
            if claim.voters and claim.applied == claim.commit == claim.last:
                self._check_voters(claim.commit, claim)

    @property
    def _may_lose_commits(self) -> bool:
        """A single voter may report a commit before its sync, because it needs no message for it."""
        is_alone = self._nodes == 1 or any(len(voters) == 1 for voters in self.electorates)
        return self._is_log_lost or is_alone

    def _check_voters(self, index: int, claim: Claim) -> None:
        first = self._settled.setdefault(index, claim)
        if len(self._settled) > _SETTLED_MAX:
            del self._settled[next(iter(self._settled))]
        is_same = (first.voters, first.old_voters) == (claim.voters, claim.old_voters)
        if is_same or self._may_lose_commits:
            return
        if not self._are_voters_certain:
            self._ignores_voters = True
            self.electorates.clear()
            self.latest.update({node: _without_voters(one) for node, one in self.latest.items()})
        else:
            text = (
                f"with the log committed and applied up to its last entry {index}, {self._name(first.node)}"
                f" had the voters {self._voters(first)}, but {self._name(claim.node)} has {self._voters(claim)}"
            )
            self._add(SAME_VOTERS, text, claim)

    def _voters(self, claim: Claim) -> str:
        return " with ".join(",".join(self._names(each)) for each in claim.electorates(self._nodes))

    def _check_leader(self, claim: Claim, term: _Term) -> None:
        if term.won is None:
            term.won = claim
            if claim.term > self._led_term:
                self._led_term, self.led_commit = claim.term, 0
            for older in self._between(claim.term - _COMPARED_MAX, claim.term):
                self._check_complete(claim, older.committed, claim)
        elif term.won.node != claim.node:
            both = " and ".join(self._names((term.won.node, claim.node)))
            self._add(ONE_LEADER, f"{both} both led in term {claim.term}", claim)
        elif claim.term == self._led_term and claim.commit and claim.commit != term.won.commit:
            self.led_commit = claim.commit

    def _check_vote(self, claim: Claim, term: _Term) -> None:
        """One forgotten vote proves nothing: a node may report it, and die before it stores and sends it."""
        if claim.vote is None:
            return
        term.votes.add((claim.node, claim.vote))
        won = term.won
        if won is None or claim.vote == won.node or claim.at_ms < won.at_ms:
            return
        if (claim.node, won.node) in term.votes:
            term.forgetful.add(claim.node)
            sides = won.electorates(self._nodes)
            if not self._are_voters_certain:
                sides += _without_voters(won).electorates(self._nodes)
            if sides and not any(has_majority(set(each) - term.forgetful, each) for each in sides):
                text = (
                    f"{','.join(self._names(term.forgetful))} forgot a vote for {self._name(won.node)}, the"
                    f" leader of term {claim.term}, so a second leader could be elected in that term"
                )
                self._add(VOTES_KEPT, text, claim)

    def _check_life(self, before: Claim, claim: Claim) -> None:
        commit, last, who = self._commits.get(claim.node, 0), claim.last, self._name
        # In a pre-vote, a candidate may report the term that it asks for.
        if claim.term < before.term - (before.role == "candidate"):
            text = f"the term of {who(claim.node)} fell from {before.term} to {claim.term}"
            self._add(TERM_RISES, text, claim)
        # A follower may note its leader as its vote, so only a candidate's second vote is certainly wrong.
        campaigns = claim.role == before.role == "candidate" and claim.term == before.term
        if campaigns and claim.vote and claim.vote != before.vote == claim.node:
            text = (
                f"{who(claim.node)} voted for itself and for {who(claim.vote)} in term {claim.term}"
            )
            self._add(ONE_VOTE, text, claim)
        if self._is_log_lost:
            return
        if last is not None and last < min(commit, before.last or 0):
            text = f"{who(claim.node)} had committed entry {commit}, and then cut its log back to entry {last}"
            self._add(ENTRIES_KEPT, text, claim)
        if claim.commit is not None and claim.commit < commit:
            text = f"the commit index of {who(claim.node)} fell from {commit} to {claim.commit}"
            self._add(COMMIT_RISES, text, claim)

    def _check_complete(self, won: Claim | None, committed: Claim | None, claim: Claim) -> None:
        """Raft §5.4. A leader in Paxos fetches entries after it has won, so `vote` must show that this is Raft."""
        if won is None or committed is None or won.last is None or won.vote is None:
            return
        has_entries = max(won.last, won.commit or 0) >= (committed.commit or 0)
        if not (has_entries or self._may_lose_commits):
            text = (
                f"{self._name(won.node)} won term {won.term} with a log that ends at entry {won.last}, but"
                f" {self._name(committed.node)} had committed entry {committed.commit} in term {committed.term}"
            )
            self._add(LEADER_COMPLETE, text, claim)

    def _between(self, first: int, end: int) -> list[_Term]:
        numbers = range(max(0, first), min(end, first + _COMPARED_MAX))
        return [self._terms[number] for number in numbers if number in self._terms]

    def _names(self, nodes: Iterable[int]) -> list[str]:
        return sorted(map(self._name, nodes), key=lambda name: (len(name), name))

    def _add(self, rule: str, text: str, claim: Claim) -> None:
        self.breaches.setdefault(rule, Breach(rule, text, claim.at_ms))


def _without_voters(claim: Claim) -> Claim:
    return msgspec.structs.replace(claim, voters=None, old_voters=None)


def has_majority(nodes: Collection[int], voters: Collection[int]) -> bool:
    """Tell whether these nodes include more than half of the voters."""
    return 2 * sum(voter in nodes for voter in voters) > len(voters)


def newest_voters(latest: Iterable[Claim]) -> tuple[int, ...] | None:
    """Return the voters of the node that has committed most; None if no node names any."""
    known = (one for one in latest if one.voters)
    newest = max(known, key=lambda x: (x.commit or 0, x.role == "leader", x.term), default=None)
    return newest.voters if newest else None


def lagging(latest: Iterable[Claim], commit: int, name: Callable[[int], str]) -> Breach | None:
    """Return a breach if a voter has not reached `commit`. The caller has given it time in a calm network.

    Pass the lower of `Rules.led_commit` before and after that time, because a new leader may know less.
    """
    claims = list(latest)
    voters = newest_voters(claims)
    for one in claims:
        is_voter = voters is None or one.node in voters
        if is_voter and one.commit is not None and one.commit < commit:
            text = f"the leader has committed entry {commit}, but the commit index of {name(one.node)} stays at {one.commit}"
            return Breach(CATCH_UP, text, one.at_ms)
    return None
