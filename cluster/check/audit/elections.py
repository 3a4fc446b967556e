"""Checks terms, votes and the right to lead."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

from cluster.check.audit.letters import Letter, Purpose, clock
from cluster.check.audit.members import Member, Promise, Receipt, Tip
from cluster.check.audit.replication import explain_loss
from cluster.check.audit.rules import Findings
from node.guest.rules import Rule

_QUOTED_MAX: Final = 4


class Elections:
    """Follows the elections of one run. Every letter that it gets has a term."""

    def __init__(self, members: Mapping[str, Member], found: Findings) -> None:
        self._members, self._found = members, found
        self._latest: dict[tuple[str, Purpose, bool], tuple[Letter, int]] = {}
        """By node and kind, the message with the highest term, and the life that sent it."""
        self._promised: dict[str, Promise] = {}
        """By node, its first promise in its highest term."""
        self._votes: dict[tuple[str, int], tuple[str, Promise]] = {}
        self._campaigns: dict[tuple[str, int], Letter] = {}
        self._replies: defaultdict[str, list[tuple[Letter, int]]] = defaultdict(list)
        """By node, the replies to requests for votes, with their arrivals."""
        self._asked: defaultdict[tuple[str, str, bool], set[int]] = defaultdict(set)
        """By node and peer, the terms of the requests that have arrived: for votes (True), and all others."""
        self._led: set[tuple[str, int]] = set()

    def received(self, letter: Letter, at_ns: int) -> None:
        """Note a message that has reached its node."""
        if not letter.is_reply:
            self._asked[letter.dest, letter.src, letter.purpose is Purpose.VOTE].add(letter.term)
        elif letter.purpose is Purpose.VOTE:
            self._replies[letter.dest].append((letter, at_ns))

    def sent(self, letter: Letter) -> None:
        """Check a message that leaves its node."""
        node = self._members[letter.src]
        self._check_term(node, letter)
        if letter.is_reply:
            self._check_reply(node, letter)
        elif letter.purpose is Purpose.VOTE:
            self._campaign(node, letter)
        elif (node.name, letter.term) not in self._led:
            self._lead(node, letter)

    def _check_term(self, node: Member, letter: Letter) -> None:
        """Only messages of one kind are compared, because some kinds wait for a sync and others do not."""
        key = node.name, letter.purpose, letter.is_reply
        before, life = self._latest.get(key, (letter, node.life))
        promise = self._promised.get(node.name)
        sends = f"sends {letter} to {letter.dest}"
        if promise and promise.life < node.life and letter.term < promise.letter.term:
            why, rules = node.why_lost(promise, Rule.TERM_STORED)
            text = f"is back in term {letter.term}: it {sends}\n{_had_sent(promise.letter)}\n{why}"
            self._found.accuse(letter, text, *rules)
        elif life == node.life and letter.term < before.term:
            text = f"falls back to term {letter.term}: it {sends}\n{_had_sent(before)}"
            self._found.accuse(letter, text, Rule.TERM_RISES)
        self._latest[key] = letter, node.life
        if letter.ok and (promise is None or letter.term > promise.letter.term):
            self._promised[node.name] = node.promise(letter, next(iter(node.asked(letter)), None))

    def _check_reply(self, node: Member, reply: Letter) -> None:
        requests = node.asked(reply)
        terms = self._asked[node.name, reply.dest, reply.purpose is Purpose.VOTE]
        older = [x for x in requests if x.letter.term < reply.term]
        if requests and reply.term < min(terms, default=0):
            text = f"stays in term {reply.term}: it answers {_from(requests[0])} with {reply}"
            self._found.accuse(reply, text, Rule.NEWER_TERM)
        elif older and reply.ok and reply.term not in terms:
            text = (
                f"is in term {reply.term}, and agrees to a request of term {older[-1].letter.term}"
                f"\nIt answers {_from(older[-1])} with {reply}"
            )
            self._found.accuse(reply, text, Rule.OLDER_TERM)
        if reply.purpose is Purpose.VOTE:
            request = next((x for x in requests if x.letter.term == reply.term), None)
            if request:
                node.open[reply.dest].remove(request)
            if reply.ok:
                self._vote(node, reply, request)

    def _vote(self, node: Member, reply: Letter, request: Receipt | None) -> None:
        if self._votes.get((node.name, reply.term), ("",))[0] == reply.dest:
            return
        text = f"votes for {reply.dest} in term {reply.term}"
        self._found.tell(reply, "vote", text)
        self._check_once(node, reply, f"{text}, with {reply}")
        self._votes[node.name, reply.term] = reply.dest, node.promise(reply, request)
        theirs = request.letter.tip if request else None
        if request is None or theirs is None or Tip(*theirs) >= min(request.tip, node.tip):
            return
        how = (
            "has the same last term, but is shorter"
            if theirs[0] == node.tip.term
            else "ends in an older term"
        )
        text += (
            f", whose log {how}\nIt answers {_from(request)} with {reply}"
            f"\nIts own log reaches {node.tip}"
        )
        why, rules = explain_loss(node, node.last)
        promise = node.log[node.last].promise
        # A follower that confirms before its sync has broken that rule, whatever it compares.
        if rules != (Rule.SYNCED,) or not (promise and promise.letter.is_reply):
            rules = Rule.VOTE_LOG, *rules
        self._found.accuse(reply, f"{text}. {why}" if why else text, *rules)

    def _check_once(self, node: Member, letter: Letter, text: str) -> None:
        """A candidate may ask before its own vote is durable, so only a leader must remember that one."""
        if (first := self._votes.get((node.name, letter.term))) is None:
            return
        chosen, promise = first
        whom = "itself" if chosen == node.name else chosen
        text += f"\nIt has voted for {whom} in that term already. {_had_sent(promise.letter)}"
        if promise.life == node.life:
            rule = Rule.ONE_VOTE if letter.is_reply else Rule.NEW_TERM
            self._found.accuse(letter, text + _cleared(node, promise), rule)
        elif chosen != node.name or (node.name, letter.term) in self._led:
            why, rules = node.why_lost(promise, Rule.VOTE_STORED)
            self._found.accuse(letter, f"{text}\n{why}", *rules)

    def _campaign(self, node: Member, letter: Letter) -> None:
        key = node.name, letter.term
        if key in self._campaigns:
            return
        self._campaigns[key], text = letter, f"asks for votes in term {letter.term}"
        tip = f", with last {Tip(*letter.tip)}" if letter.tip and letter.tip[0] > 0 else ""
        self._found.tell(letter, "campaign", text + tip)
        if letter.term == 0:
            text += f", the term in which every node starts: it sends {letter}"
            self._found.accuse(letter, text, Rule.NEW_TERM)
        self._check_once(node, letter, text)
        self._votes[key] = node.name, node.promise(letter, None)

    def _lead(self, node: Member, letter: Letter) -> None:
        term, campaign = letter.term, self._campaigns.get((node.name, letter.term))
        self._led.add((node.name, term))
        replies = self._replies[node.name]
        voters = sorted({x.src for x, _ in replies if x.term == term and x.ok is not False})
        votes = f", with the vote{'s' * (len(voters) > 1)} of {', '.join(voters)}" if voters else ""
        self._found.tell(letter, "win", f"leads in term {term}{votes}")
        # Without any request for a vote, the run may have elections that were not recognized.
        if not self._campaigns or 2 * (len(voters) + bool(campaign)) > len(self._members):
            return
        text = f"acts as the leader of term {term}: it sends {letter} to {letter.dest}"
        if campaign is None:
            earlier = max((t for name, t in self._campaigns if name == node.name), default=None)
            text += "\nIt has never asked for votes in that term"
            if earlier is not None and earlier < term:
                role = "led" if (node.name, earlier) in self._led else "was a candidate"
                self._found.accuse(letter, f"{text}. It {role} in term {earlier}", Rule.NEWER_TERM)
            else:
                self._found.accuse(letter, text, Rule.ELECTED)
            return
        text += (
            f"\nWith its own, it has {len(voters) + 1} of {len(self._members)} votes in that term. "
        )
        self._found.accuse(letter, text + _replies(replies, campaign), Rule.ELECTED)


def _replies(replies: list[tuple[Letter, int]], campaign: Letter) -> str:
    """Say what a candidate may have counted."""
    since = [letter for letter, at_ns in replies if at_ns >= campaign.at_ns]
    lines = [f"Since it asked at {clock(campaign.at_ns)}, it got{':' if since else ' no reply'}"]
    for at, letter in list(enumerate(since))[-_QUOTED_MAX:]:
        copy = "a second copy of " if letter in since[:at] else ""
        old = f", which is from term {letter.term}" if letter.term < campaign.term else ""
        lines.append(f"  {copy}{letter.src}'s {letter}{old}")
    earlier = [x for x, at_ns in replies if at_ns < campaign.at_ns and x.ok]
    if earlier and since:
        votes = dict.fromkeys(f"{x.src} in term {x.term}" for x in earlier[-_QUOTED_MAX:])
        lines.append(f"Before that election, it got the votes of {', '.join(votes)}")
    return "\n".join(lines)


def _cleared(node: Member, promise: Promise) -> str:
    """Quote the first record since a vote that sets a field to null, because that may have cleared it."""
    for letter, cause in node.writes[promise.writes :]:
        if "null" in str(letter):
            why = f"after {cause.src}'s {cause}" if cause else "on a timer"
            return f"\nAt {clock(letter.at_ns)}, {why}, it wrote to wal: {letter}"
    return ""


def _from(request: Receipt) -> str:
    return f"{request.letter.src}'s {request.letter}"


def _had_sent(letter: Letter) -> str:
    return f"At {clock(letter.at_ns)} it sent {letter} to {letter.dest}"
