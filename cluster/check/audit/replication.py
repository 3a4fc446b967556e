"""Checks what followers take and keep, and what leaders commit."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cluster.check.audit.letters import NO_ENTRY, Letter, Purpose, clock
from cluster.check.audit.members import Cut, Entry, Member, Receipt, Tip
from cluster.check.audit.rules import Findings
from node.guest.rules import Rule

_QUOTED_MAX: Final = 3
_UNSEEN_MAX: Final = 1_000_000
"""More entries than a run has."""


@dataclass(slots=True)
class Reign:
    """One leader's term."""

    first: Letter
    inherited: int
    """The last index of its log when it won."""
    match: dict[str, int] = field(default_factory=dict)
    """By follower, the highest index that it has confirmed to the leader in this term."""
    others: list[Letter] = field(default_factory=list)
    """Replies that confirm nothing: refusals, and those of other terms."""
    commit: int | None = None
    own_commit_ns: int | None = None
    """When a majority first had an entry of this term."""


class Exposure(NamedTuple):
    """A node got a commit index that covers an entry of its own which the leader does not have."""

    letter: Letter
    at_ns: int
    entry: Tip

    def __str__(self) -> str:
        return (
            f"At {clock(self.at_ns)}, {self.letter.dest} got {self.letter.src}'s {self.letter}. That commit index"
            f" covers its own {self.entry}, which the leader does not have and the message does not replace"
        )


class Replication:
    """Follows the logs of one run. Every letter that it gets has a term."""

    def __init__(self, members: Mapping[str, Member], found: Findings) -> None:
        self.reigns: dict[tuple[str, int], Reign] = {}
        self.committed: int | None = None
        """The highest index that any leader had the right to commit; None before the first append."""
        self.exposures: defaultdict[str, list[Exposure]] = defaultdict(list)
        self._members, self._found = members, found
        self._ends: dict[Letter, int | None] = {}
        """What each agreeing reply confirms; None if that is unknown."""
        self._campaigns: dict[tuple[str, int], int] = {}
        self._newest: defaultdict[str, int] = defaultdict(int)
        """By node, the highest term of a leader whose message it got."""
        self._told: defaultdict[str, int] = defaultdict(int)
        """By node, the highest commit index that it got."""

    # ---- followers ----

    def received(self, letter: Letter, at_ns: int) -> None:
        """Note a message that has reached its node."""
        node = self._members[letter.dest]
        if letter.purpose is Purpose.VOTE:
            return
        if letter.is_reply:
            self._count(node, letter, at_ns)
        elif letter.term >= self._newest[node.name]:
            self._newest[node.name] = letter.term
            self._told[node.name] = max(self._told[node.name], letter.commit or 0)
            if letter.purpose is Purpose.SNAPSHOT:
                node.cut(0)
                node.open[letter.src].clear()
            else:
                self._forget_conflicts(node, letter, at_ns)

    def _forget_conflicts(self, node: Member, letter: Letter, at_ns: int) -> None:
        """The node may remove these entries now, and die before it says so."""
        leader, prev = self._members[letter.src], letter.index
        if prev is not None and prev in node.log and node.log[prev].term != letter.index_term:
            return
        terms = letter.terms_by_index
        if letter.entries is None:  # any older entry may conflict
            terms = {at: letter.term for at in sorted(node.log) if prev is None or at > prev}
        for index, term in terms.items():
            if index in node.log and node.log[index].term != term:
                if letter.entries is not None:
                    gone = {at: x.term for at, x in node.log.items() if at >= index}
                    node.cuts.append(Cut(at_ns, frozenset(Tip(x, at) for at, x in gone.items())))
                    node.removed |= gone
                node.cut(index)
                break
        if node.tip.term < letter.term and letter.entries is not None:
            covered = range((letter.end or 0) + 1, (letter.commit or 0) + 1)
            for index in sorted((at for at in node.log if at in covered), reverse=True):
                own, theirs = node.log[index], leader.log.get(index)
                if theirs and own.term != theirs.term:
                    self.exposures[node.name].append(Exposure(letter, at_ns, Tip(own.term, index)))
                    break

    def sent(self, letter: Letter) -> None:
        """Check a message that leaves its node."""
        node = self._members[letter.src]
        if letter.purpose is Purpose.VOTE:
            if not letter.is_reply and letter.tip:
                self._campaign(node, letter, Tip(*letter.tip))
        elif not letter.is_reply:
            self._lead(node, letter)
        elif letter.ok is False:
            self._refuse(node, letter)
        else:
            self._accept(node, letter)

    def _accept(self, node: Member, reply: Letter) -> None:
        requests = [x for x in node.asked(reply) if x.letter.term == reply.term]
        if reply.index is not None and reply.reply_to is None:
            requests = [x for x in requests if x.letter.end in (reply.index, None)]
        request = min(requests, key=_mismatches, default=None)
        end = request.letter.end if request else None
        is_bare = reply.purpose is Purpose.HEARTBEAT
        known = [x for x in (end, reply.index) if x is not None]
        self._ends[reply] = NO_ENTRY if is_bare else max(known, default=None)
        if request is None:
            return
        node.open[reply.dest].remove(request)
        asked = request.letter
        if (
            is_bare
            or asked.index is None
            or (reply.index is not None and end not in (reply.index, None))
        ):
            return
        if _mismatches(request) and asked.index > self._told_before(node, asked):
            text = (
                f"accepts {asked.src}'s {asked} with {reply}\nThat message needs entry {asked.index} of"
                f" term {asked.index_term}, but its own entry {asked.index} is of term {request.previous}"
            )
            self._found.accuse(reply, text, Rule.PREVIOUS)
        elif asked.term >= self._newest[node.name]:
            self._store(node, request, reply)

    def _told_before(self, node: Member, asked: Letter) -> int:
        """A follower need not compare entries that it knows to be committed."""
        return 0 if node.log and node.tip.term < asked.term else self._told[node.name]

    def _store(self, node: Member, request: Receipt, reply: Letter) -> None:
        asked, promise, before = request.letter, node.promise(reply, request), node.tip
        terms = asked.terms_by_index
        if asked.index is not None and asked.index_term:
            terms = {asked.index: asked.index_term} | terms
        for index, term in terms.items():
            entry = node.log.get(index)
            if entry is None or entry.term != term or entry.promise is None:
                old = node.removed.get(index)
                node.put(index, Entry(term, promise, None if old == term else old))
        end = reply.index if asked.end is None else asked.end
        if end is not None and end >= node.tip.number:
            node.shorter, node.shown_life = None, node.life
        elif end is not None and (asked.entries != () or not _has_entries(node.shorter)):
            node.shorter = request, end
        if node.tip != before:
            self._found.tell(reply, "store", f"confirms entries up to {node.last}")

    def _refuse(self, node: Member, reply: Letter) -> None:
        """A log may be compacted up to the commit index, so only its later entries must be there."""
        requests = [x for x in node.asked(reply) if x.letter.term == reply.term]
        if not requests:
            return
        unfit = [x for x in requests if x.previous is None or _mismatches(x)]
        node.open[reply.dest].remove((unfit or requests)[0])
        asked = requests[0].letter
        index = asked.index or 0
        if unfit or index not in node.log or node.last > index <= self._told[node.name]:
            return
        if node.log[index].promise and node.log[index].term == asked.index_term:
            text = f"refuses {asked.src}'s {asked} with {reply}, as if it lacked entry {index}"
            self._lost(node, index, reply, text)

    def _campaign(self, node: Member, letter: Letter, tip: Tip) -> None:
        if (node.name, letter.term) in self._campaigns:
            return
        self._campaigns[node.name, letter.term] = tip.number
        if node.log and tip < node.tip:
            text = f"asks for votes with a log that ends too early: {letter}"
            self._lost(node, node.last, letter, text)
            node.cut(0)
        node.shorter, node.shown_life = None, node.life

    def reported(self, status: Letter) -> None:
        """Check a status whose log has become shorter. That may be right after a conflict, so it needs a cause."""
        node, last = self._members[status.src], status.fields.get("last")
        if type(last) is not int:
            return
        before, node.reported = node.reported, last
        if node.shorter and before and node.shorter[1] == last < min(before, node.last):
            self._lost(node, node.last, status, f"cuts its log back from entry {before} to {last}")
        elif before is None and node.life and 0 < last < node.last:  # with 0, it may still read
            self._lost(
                node, node.last, status, f"starts again with a log that ends at entry {last}"
            )

    def _lost(self, node: Member, index: int, letter: Letter, text: str) -> None:
        why, rules = explain_loss(node, index)
        text += f"\nIts log had entry {index} of term {node.log[index].term}"
        for exposure in self.exposures[node.name][-1:]:
            if not rules and exposure.at_ns > max(node.starts, default=0):
                why += f"\n{exposure}. A node that has committed an entry never replaces it"
                rules = Rule.FOLLOWER_COMMIT, Rule.TAKES
        self._found.accuse(letter, f"{text}. {why}" if why else text, *(rules or [Rule.TAKES]))

    # ---- leaders ----

    def _lead(self, node: Member, letter: Letter) -> None:
        key, before = (node.name, letter.term), node.last
        if key not in self.reigns:
            inherited = self._campaigns.get(key, letter.index or 0)
            self.reigns[key] = Reign(letter, inherited)
        reign, terms = self.reigns[key], letter.terms_by_index
        if letter.index is not None and letter.index_term:
            terms = {letter.index: letter.index_term} | terms
        # A request may have waited for a sync while its sender followed the next leader.
        for index, term in terms.items() if letter.term >= self._newest[node.name] else ():
            if index in node.log and node.log[index].term != term:
                text = f"sends {letter} to {letter.dest}, so its entry {index} is of term {term}"
                self._lost(node, index, letter, text)
                node.cut(index)
            if index not in node.log:
                node.put(index, Entry(term))
        if node.last > max(before, reign.inherited):
            self._found.tell(letter, "append", f"sends its new entry {node.last}")
        if self.committed is None:
            self.committed = letter.commit or 0
        if letter.commit is not None and (reign.commit is None or letter.commit > reign.commit):
            self._commit(node, reign, letter, letter.commit)

    def _count(self, node: Member, reply: Letter, at_ns: int) -> None:
        reign = self.reigns.get((node.name, reply.term))
        latest = self.reign_of(node.name)
        if latest and (reign is not latest or reply.ok is False):
            latest.others.append(reply)
        if reign is None or reply.ok is False:
            return
        end = self._ends.get(reply)
        if end is None:  # then it may confirm anything
            end = max(node.last, reign.inherited) + _UNSEEN_MAX
        reign.match[reply.src] = max(reign.match.get(reply.src, end), end)
        if (index := self.on_majority(reign)) > reign.inherited:
            self.committed = max(self.committed or 0, index)
            reign.own_commit_ns = reign.own_commit_ns or at_ns

    def reign_of(self, name: str) -> Reign | None:
        """Return the last term that a node has led."""
        return next((x for (who, _), x in reversed(self.reigns.items()) if who == name), None)

    def is_deposed(self, reign: Reign) -> bool:
        """Tell whether a leader has got a message of a later one. It may then forward requests."""
        return self._newest[reign.first.src] > reign.first.term

    def on_majority(self, reign: Reign) -> int:
        """Return the highest index that the leader and enough followers have."""
        needed, matches = len(self._members) // 2, sorted(reign.match.values())
        return matches[-needed] if 0 < needed <= len(matches) else NO_ENTRY

    def _commit(self, node: Member, reign: Reign, letter: Letter, index: int) -> None:
        is_first, reign.commit = reign.commit is None, index
        if index > 0 and not is_first:
            self._found.tell(letter, "commit", f"announces the commit of entry {index}")
        if index <= (committed := self.committed or 0):
            self.vouch(node, reign, letter, index)
            return
        self.committed = index
        text = f"treats entry {index} as committed: it sends {letter} to {letter.dest}"
        if letter is reign.first and node.name in self._told:
            text += (
                f"\nThat is its first message as the leader. Only entries up to {committed} were committed,"
                f" and no leader has sent it a commit index above {self._told[node.name]}"
            )
            self._found.accuse(letter, text, Rule.FOLLOWER_COMMIT)
        elif self.on_majority(reign) >= index:
            text += f"\nIt had that entry before it won term {letter.term}, and no majority has a later one"
            self._found.accuse(letter, text, Rule.OWN_TERM)
        else:
            self._found.accuse(letter, f"{text}\n{self.confirmations(reign)}", Rule.COMMITTED)

    def vouch(self, node: Member, reign: Reign, letter: Letter, index: int) -> None:
        """A leader that needs its own copy for a majority has promised that copy."""
        followers = sum(match >= index for match in reign.match.values())
        entry = node.log.get(index)
        if entry and not entry.promise and followers == len(self._members) // 2:
            node.put(index, entry._replace(promise=node.promise(letter, None)))

    def confirmations(self, reign: Reign) -> str:
        """Say what the followers have confirmed to a leader, and what else it may have counted."""
        leader, term = reign.first.src, reign.first.term
        each = ", ".join(
            f"{name} up to {at}"
            if (at := reign.match.get(name, NO_ENTRY)) > NO_ENTRY
            else f"{name} nothing"
            for name in self._members
            if name != leader
        )
        lines = [f"In term {term}, the others have confirmed to it: {each}"]
        for reply in reign.others[-_QUOTED_MAX:]:
            old = f", which is from term {reply.term}" if reply.term != term else ""
            lines.append(f"It also got {reply.src}'s {reply}{old}")
        earlier = [
            x for (who, t), x in self.reigns.items() if who == leader and t < term and x.match
        ]
        for old_reign in earlier[-1:]:
            each = ", ".join(f"{name} up to {at}" for name, at in sorted(old_reign.match.items()))
            lines.append(f"When it led term {old_reign.first.term}, they had confirmed: {each}")
        return "\n".join(dict.fromkeys(lines))


def _mismatches(request: Receipt) -> bool:
    known = request.previous is not None and request.letter.index_term is not None
    return known and request.previous != request.letter.index_term


def explain_loss(node: Member, index: int) -> tuple[str, tuple[Rule, ...]]:
    """Say since when a node has an entry, and return the rules whose breach could have taken it."""
    entry, lines, rules = node.log[index], list[str](), list[Rule]()
    if promise := entry.promise:
        sent = promise.letter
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
            f"At {clock(shorter.at_ns)} it accepted {shorter.letter.src}'s {shorter.letter}, sent at"
            f" {clock(shorter.letter.at_ns)}, which ends at entry {end} and has no conflict"
        )
        rules.append(Rule.KEEPS)
    if is_replacement and (promise is None or promise.record is None or not rules):
        lines.append(f"That entry had to replace its own entry {index} of term {entry.replaces}")
        rules.append(Rule.REPLACES)
    return "\n".join(lines), tuple(rules)


def _has_entries(shorter: tuple[Receipt, int] | None) -> bool:
    return shorter is not None and shorter[0].letter.entries != ()
