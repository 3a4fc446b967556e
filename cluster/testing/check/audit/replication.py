"""Checks what followers take and keep, and what leaders commit."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple, override

from cluster.external.maelstrom.inference.dialect import Dialect
from cluster.external.maelstrom.inference.messages import positions_in, terms_of
from cluster.external.maelstrom.journal import NO_ENTRY, Purpose, Sent
from cluster.external.maelstrom.rules import Rule
from cluster.testing.check.audit.findings import Findings
from cluster.testing.check.audit.members import Cut, Entry, Member, Receipt, Tip
from cluster.testing.check.audit.words import clock

_QUOTED_MAX: Final = 3
_UNSEEN_MAX: Final = 1_000_000
"""More entries than a run has."""


@dataclass(slots=True)
class Reign:
    """One leader's term."""

    first: Sent
    inherited: int
    """The last index of its log when it won."""
    match: dict[str, int] = field(default_factory=dict)
    """By follower, the highest index that it has confirmed to the leader in this term."""
    others: list[Sent] = field(default_factory=list)
    """Replies that confirm nothing: refusals, and those of other terms."""
    commit: int | None = None
    own_commit_ns: int | None = None
    """The earliest time at which a majority may have had an entry of this term."""
    shown_commit_ns: int | None = None
    """When the leader first announced such a commit, or acknowledged a write."""
    last: int = 0
    """The highest index that it has sent."""
    is_known: bool = True
    """Whether its messages show where its log ends."""


class Exposure(NamedTuple):
    """A node got a commit index that covers an entry of its own which the leader does not have."""

    message: Sent
    at_ns: int
    entry: Tip

    @override
    def __str__(self) -> str:
        return (
            f"At {clock(self.at_ns)}, {self.message.dest} got {self.message.origin}'s {self.message}. That commit index"
            f" covers its own {self.entry}, which the leader does not have and the message does not replace"
        )


class Replication:
    """Follows the logs of one run. Every message that it gets has a term."""

    def __init__(self, members: Mapping[str, Member], found: Findings, dialect: Dialect) -> None:
        self.reigns: dict[tuple[str, int], Reign] = {}
        self.committed: int | None = None
        """The highest index that any leader had the right to commit; None before the first append."""
        self.exposures: defaultdict[str, list[Exposure]] = defaultdict(list)
        self._members, self._found, self._dialect = members, found, dialect
        self.can_count = dialect.can_count and dialect.has_indexes
        """Whether `committed` is known."""
        self._ends: dict[Sent, int | None] = {}
        """The most that each agreeing reply may confirm; None if that is unknown."""
        self._campaigns: dict[tuple[str, int], int] = {}
        self._newest: defaultdict[str, int] = defaultdict(int)
        """By node, the highest term of a leader whose message it got."""
        self._told: defaultdict[str, int] = defaultdict(int)
        """By node, the highest commit index that it got."""

    # ---- followers ----

    def received(self, message: Sent, at_ns: int) -> None:
        """Note a message that has reached its node."""
        node = self._members[message.dest]
        if message.purpose is Purpose.VOTE:
            return
        if message.is_reply:
            self._count(node, message, at_ns)
        elif message.term >= self._newest[node.name]:
            self._newest[node.name] = message.term
            self._told[node.name] = max(self._told[node.name], message.commit or 0)
            if message.purpose is Purpose.SNAPSHOT or not self._dialect.has_indexes:
                node.cut(NO_ENTRY)
                node.open[message.origin].clear()
            else:
                self._forget_conflicts(node, message, at_ns)

    def received_unread(self, message: Sent, at_ns: int) -> None:
        """Note a message that is not understood. It may confirm any entry of a leader, or replace any of a follower."""
        node, reign = self._members[message.dest], self.reign_of(message.dest)
        theirs = self._members[message.origin].highest
        if reign is None or self.is_deposed(reign) or (theirs and theirs.term > reign.first.term):
            node.cut(NO_ENTRY)
        if reign and not (message.purpose is Purpose.OTHER and message.term > reign.first.term):
            self._confirm(node, reign, message, at_ns)

    def _forget_conflicts(self, node: Member, message: Sent, at_ns: int) -> None:
        """The node may remove these entries now, and die before it says so."""
        leader, prev = self._members[message.origin], message.index
        if prev is not None and prev in node.log and node.log[prev].term != message.index_term:
            return
        terms = shown = terms_of(message)
        if terms is None:  # any older entry may conflict
            terms = {at: message.term for at in sorted(node.log) if prev is None or at > prev}
        for index, term in terms.items():
            if index in node.log and node.log[index].term != term:
                if shown is not None:
                    gone = {at: x.term for at, x in node.log.items() if at >= index}
                    node.cuts.append(Cut(at_ns, frozenset(Tip(x, at) for at, x in gone.items())))
                    node.removed |= gone
                node.cut(index)
                break
        reign = self.reigns.get((leader.name, message.term))
        if reign and node.tip.term < message.term:
            spare = max(reign.inherited, message.end or 0) + 1
            node.spare = spare if node.spare is None else min(spare, node.spare)
        if node.tip.term < message.term and shown is not None:
            covered = range((message.end or 0) + 1, (self._commit_of(message) or 0) + 1)
            for index in sorted((at for at in node.log if at in covered), reverse=True):
                own, theirs = node.log[index], leader.log.get(index)
                if theirs and own.term != theirs.term:
                    self.exposures[node.name].append(Exposure(message, at_ns, Tip(own.term, index)))
                    break

    def _commit_of(self, message: Sent) -> int | None:
        return message.commit if self._dialect.has_commit else None

    def sent(self, message: Sent) -> None:
        """Check a message that leaves its node."""
        node = self._members[message.origin]
        if message.purpose is Purpose.VOTE:
            if not message.is_reply and message.tip and self._dialect.has_indexes:
                self._campaign(node, message, Tip(*message.tip))
        elif not message.is_reply:
            self._lead(node, message)
        elif message.refuses:
            self._refuse(node, message)
        else:
            self._accept(node, message)

    def _accept(self, node: Member, reply: Sent) -> None:
        requests = [x for x in node.asked(reply) if x.message.term == reply.term]
        index = reply.index if self._dialect.has_match else None
        if index is not None and reply.reply_to is None:
            requests = [x for x in requests if x.message.end in (index, None)]
        ends = [x.message.end for x in requests] or [index]
        if reply.purpose is Purpose.HEARTBEAT:
            ends = [NO_ENTRY]
        # Without an id or an index, one reply may answer several requests.
        known = [x for x in ends if x is not None]
        is_known = len(known) == len(ends) or (index is not None and not reply.reply_to)
        positions = positions_in(reply)
        self._ends[reply] = max(known + positions) if is_known else None
        if not requests:
            return
        request = min(requests, key=lambda x: (_mismatches(x), x.message.end or 0))
        node.open[reply.dest].remove(request)
        asked = request.message
        if not reply.agrees or asked.index is None or not self._dialect.has_indexes:
            return
        # A reply that names an earlier entry too may promise only that one.
        if index is not None and (
            asked.end not in (index, None) or any(0 < x < index for x in positions)
        ):
            return
        if index is None and not (asked.count or asked.is_cut):  # a heartbeat may compare nothing
            if asked.index < node.tip.number and not _has_entries(node.shorter):
                node.shorter = request, asked.index
            return
        own = node.log.get(
            asked.index
        )  # a follower may keep a request until the earlier ones arrive
        if not _mismatches(request) or asked.index <= self._told_before(node, asked):
            if asked.term >= self._newest[node.name]:
                self._store(node, request, reply)
        elif own and own.term == request.previous:
            text = (
                f"accepts {asked.origin}'s {asked} with {reply}\nThat message needs entry {asked.index} of"
                f" term {asked.index_term}, but its own entry {asked.index} is of term {request.previous}"
            )
            self._found.accuse(reply, text, Rule.PREVIOUS)

    def _told_before(self, node: Member, asked: Sent) -> int:
        """A follower need not compare entries that it knows to be committed."""
        return 0 if node.log and node.tip.term < asked.term else self._told[node.name]

    def _store(self, node: Member, request: Receipt, reply: Sent) -> None:
        asked, promise, before = request.message, node.promise(reply, request), node.tip
        for index, term in _shown(asked).items():
            entry = node.log.get(index)
            if entry is None or entry.term != term or entry.promise is None:
                old = node.removed.get(index)
                node.put(index, Entry(term, promise, None if old == term else old))
            else:
                node.put(index, entry)
        end = reply.index if asked.end is None else asked.end
        if end is not None and end >= node.tip.number:
            node.shorter, node.shown_life = None, node.life
        elif end is not None and (_brings_entries(asked) or not _has_entries(node.shorter)):
            node.shorter = request, end
        if node.tip != before:
            self._found.tell(reply, "store", f"confirms entries up to {node.last}")

    def _refuse(self, node: Member, reply: Sent) -> None:
        """A log may be compacted up to the commit index, so only its later entries must be there.

        A follower may also refuse because it is busy, so a refusal alone proves no loss.
        """
        requests = [x for x in node.asked(reply) if x.message.term == reply.term]
        if not requests:
            return
        unfit = [x for x in requests if x.previous is None or _mismatches(x)]
        node.open[reply.dest].remove((unfit or requests)[0])
        asked = requests[0].message
        index = asked.index or 0
        if reply.kind == "error" or reply.term < self._newest[node.name]:
            return
        if unfit or index not in node.log or node.last > index <= self._told[node.name]:
            return
        entry = node.log[index]
        if entry.promise and entry.term == asked.index_term and index <= node.tip.number:
            text = f"refuses {asked.origin}'s {asked} with {reply}, as if it lacked entry {index}"
            self._lost(node, index, reply, text, is_proven=False)

    def _campaign(self, node: Member, message: Sent, tip: Tip) -> None:
        if (node.name, message.term) in self._campaigns:
            return
        self._campaigns[node.name, message.term] = tip.number
        # The request may have waited in its sender, which has followed the term's winner meanwhile.
        if message.term <= self._newest[node.name]:
            return
        if node.log and tip < node.tip:
            text = f"asks for votes with a log that ends too early: {message}"
            self._lost(node, node.tip.number, message, text, is_proven=node.has_promised_more(tip))
            node.cut(NO_ENTRY)
        node.cut(tip.number + 1)
        node.shorter, node.shown_life = None, node.life

    def reported(self, status: Sent) -> None:
        """Check a status whose log has become shorter. That may be right after a conflict, so it needs a cause."""
        node, last = self._members[status.origin], status.fields.get("last")
        if type(last) is not int:
            return
        before, node.reported = node.reported, last
        end = node.tip.number
        if node.shorter and before and node.shorter[1] == last < min(before, end):
            self._lost(node, end, status, f"cuts its log back from entry {before} to {last}")
        elif before is None and node.life and 0 < last < end:  # it may still read its log
            text = f"starts again with a log that ends at entry {last}"
            self._lost(node, end, status, text, is_proven=False)

    def _lost(
        self, node: Member, index: int, message: Sent, text: str, *, is_proven: bool = True
    ) -> None:
        why, rules = explain_loss(node, index)
        text += f"\nIts log had entry {index} of term {node.log[index].term}"
        for exposure in self.exposures[node.name][-1:]:
            if not rules and exposure.at_ns > max(node.starts, default=0):
                why += f"\n{exposure}. A node that has committed an entry never replaces it"
                rules = Rule.FOLLOWER_COMMIT, Rule.TAKES
        self._found.accuse(
            message,
            f"{text}. {why}" if why else text,
            *(rules or [Rule.TAKES]),
            is_proven=is_proven,
        )

    # ---- leaders ----

    def _lead(self, node: Member, message: Sent) -> None:
        key, before = (node.name, message.term), node.last
        if key not in self.reigns:
            self.reigns[key] = Reign(message, self._campaigns.get(key, message.index or 0))
        reign = self.reigns[key]
        reign.is_known &= message.purpose is not Purpose.APPEND or message.end is not None
        if self.committed is None:  # all nodes may begin with the same entries
            self.committed = max(message.commit or 0, reign.inherited)
        # A request may have waited for a sync while its sender followed the next leader.
        if self.is_deposed(reign) or not self._dialect.has_indexes:
            return
        reign.last = max(reign.last, message.end or 0)
        for index, term in _shown(message).items():
            if index in node.log and node.log[index].term != term:
                text = f"sends {message} to {message.dest}, so its entry {index} is of term {term}"
                self._lost(node, index, message, text, is_proven=index <= node.tip.number)
                node.cut(index)
            node.put(index, node.log.get(index) or Entry(term))
        if node.last > max(before, reign.inherited):
            self._found.tell(message, "append", f"sends its new entry {node.last}")
        commit = self._commit_of(message)
        if commit is not None and (reign.commit is None or commit > reign.commit):
            self._commit(node, reign, message, commit)

    def _count(self, node: Member, reply: Sent, at_ns: int) -> None:
        reign = self.reigns.get((node.name, reply.term))
        latest = self.reign_of(node.name)
        if latest and (reign is not latest or reply.refuses):
            latest.others.append(reply)
        if reign and not reply.refuses:
            self._confirm(node, reign, reply, at_ns)

    def _confirm(self, node: Member, reign: Reign, reply: Sent, at_ns: int) -> None:
        """Count the most that a reply may confirm."""
        end = self._ends.get(reply)
        if end is None or node.has_sent_unread:
            is_known = reign.is_known and not node.has_sent_unread
            end = max(reign.last, reign.inherited) + (0 if is_known else _UNSEEN_MAX)
        reign.match[reply.origin] = max(reign.match.get(reply.origin, end), end)
        if (index := self.on_majority(reign)) > reign.inherited:
            self.committed = max(self.committed or 0, index)
            reign.own_commit_ns = reign.own_commit_ns or at_ns
        # An entry that every voter has is safe in any term (thesis §3.6.2).
        everywhere = (reign.match.get(x, 0) for x in self._dialect.voters - {node.name})
        self.committed = max(self.committed or 0, min(everywhere, default=0))

    def reign_of(self, name: str) -> Reign | None:
        """Return the last term that a node has led."""
        return next((x for (who, _), x in reversed(self.reigns.items()) if who == name), None)

    def is_deposed(self, reign: Reign) -> bool:
        """Tell whether a leader has got a message of a later one. It may then forward requests."""
        return self._newest[reign.first.origin] > reign.first.term

    def on_majority(self, reign: Reign) -> int:
        """Return the highest index that the leader and enough followers have."""
        indexes = sorted(reign.match.values(), reverse=True)
        return next((x for x in indexes if self._dialect.is_majority(_holders(reign, x))), NO_ENTRY)

    def lacks_majority(self, reign: Reign, index: int) -> bool:
        """Tell whether too few nodes have confirmed an entry, whichever of them are learners."""
        return not self._dialect.may_be_majority(_holders(reign, index))

    def _commit(self, node: Member, reign: Reign, message: Sent, index: int) -> None:
        is_first, reign.commit = reign.commit is None, index
        if index > 0 and not is_first:
            self._found.tell(message, "commit", f"announces the commit of entry {index}")
        if index > reign.inherited:
            reign.shown_commit_ns = reign.shown_commit_ns or message.at_ns
        if not self.can_count:
            return
        if index <= (committed := self.committed or 0):
            self.vouch(node, reign, message, index)
            return
        self.committed = index
        if node.unread_ns >= 0 and index <= reign.inherited:  # that message may have told it
            return
        text = f"treats entry {index} as committed: it sends {message} to {message.dest}"
        if message is reign.first and node.name in self._told:
            text += (
                f"\nThat is its first message as the leader. Only entries up to {committed} were committed,"
                f" and no leader has sent it a commit index above {self._told[node.name]}"
            )
            self._found.accuse(message, text, Rule.FOLLOWER_COMMIT)
        elif self.on_majority(reign) >= index:
            text += f"\nIt had that entry before it won term {message.term}, and no majority has a later one"
            self._found.accuse(message, text, Rule.OWN_TERM)
        else:
            text += f"\n{self.confirmations(reign)}"
            is_proven = self.lacks_majority(reign, index)
            self._found.accuse(message, text, Rule.COMMITTED, is_proven=is_proven)

    def vouch(self, node: Member, reign: Reign, message: Sent, index: int) -> None:
        """A leader that needs its own copy for a majority has promised that copy."""
        entry, holders = node.log.get(index), _holders(reign, index)
        is_needed = not self._dialect.may_be_majority(holders[1:])
        if entry and not entry.promise and is_needed and index > reign.inherited:
            node.put(index, entry._replace(promise=node.promise(message, None)))

    def confirmations(self, reign: Reign) -> str:
        """Say what the followers have confirmed to a leader, and what else it may have counted."""
        leader, term = reign.first.origin, reign.first.term
        each = ", ".join(
            f"{name} up to {at}"
            if (at := reign.match.get(name, NO_ENTRY)) > NO_ENTRY
            else f"{name} nothing"
            for name in self._members
            if name != leader and name in self._dialect.voters
        )
        lines = [f"In term {term}, the others have confirmed to it: {each}"]
        for reply in reign.others[-_QUOTED_MAX:]:
            old = f", which is from term {reply.term}" if reply.term != term else ""
            lines.append(f"It also got {reply.origin}'s {reply}{old}")
        earlier = [
            x for (who, t), x in self.reigns.items() if who == leader and t < term and x.match
        ]
        for old_reign in earlier[-1:]:
            each = ", ".join(f"{name} up to {at}" for name, at in sorted(old_reign.match.items()))
            lines.append(f"When it led term {old_reign.first.term}, they had confirmed: {each}")
        return "\n".join(dict.fromkeys(lines))


def _holders(reign: Reign, index: int) -> list[str]:
    """Return the leader, and then the followers that have confirmed an entry."""
    return [reign.first.origin, *(name for name, match in reign.match.items() if match >= index)]


def _shown(append: Sent) -> dict[int, int]:
    """Return by index the terms of an append's entries, and of the one before them."""
    if append.purpose is not Purpose.APPEND or append.index is None:
        return {}
    return ({append.index: append.index_term} if append.index_term else {}) | (
        terms_of(append) or {}
    )


def _brings_entries(append: Sent) -> bool:
    return bool(append.count) or append.is_cut


def _mismatches(request: Receipt) -> bool:
    known = request.previous is not None and request.message.index_term is not None
    return known and request.previous != request.message.index_term


def explain_loss(node: Member, index: int) -> tuple[str, tuple[Rule, ...]]:
    """Say since when a node has an entry, and return the rules whose breach could have taken it."""
    entry, lines, rules = node.log[index], list[str](), list[Rule]()
    if promise := entry.promise:
        sent = promise.message
        lines.append(f"It vouched for it at {clock(sent.at_ns)}, with {sent} to {sent.dest}")
        if max(promise.life, node.shown_life) < node.life:
            why, fitting = node.why_lost(promise, Rule.LOG_STORED)
            lines.append(why)
            rules += fitting
    is_replacement = entry.replaces is not None
    # Most heartbeats that end before the log does are harmless, so they explain only what nothing else does.
    if node.shorter and (_has_entries(node.shorter) or not (rules or is_replacement)):
        shorter, end = node.shorter
        lines.append(
            f"At {clock(shorter.at_ns)} it accepted {shorter.message.origin}'s {shorter.message}, sent at"
            f" {clock(shorter.message.at_ns)}, which ends at entry {end} and has no conflict"
        )
        rules.append(Rule.KEEPS)
    if is_replacement and (promise is None or promise.record is None or not rules):
        lines.append(f"That entry had to replace its own entry {index} of term {entry.replaces}")
        rules.append(Rule.REPLACES)
    return "\n".join(lines), tuple(rules)


def _has_entries(shorter: tuple[Receipt, int] | None) -> bool:
    return shorter is not None and _brings_entries(shorter[0].message)
