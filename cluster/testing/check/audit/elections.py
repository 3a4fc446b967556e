"""Checks terms, votes and the right to lead."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import Final

from cluster.external.maelstrom.inference.dialect import Dialect
from cluster.external.maelstrom.journal import Purpose, Sent
from cluster.external.maelstrom.rules import Rule
from cluster.testing.check.audit.findings import Findings
from cluster.testing.check.audit.members import Member, Promise, Receipt, Tip
from cluster.testing.check.audit.replication import explain_loss
from cluster.testing.check.audit.words import clock

_QUOTED_MAX: Final = 4


class Elections:
    """Follows the elections of one run. Every message that it gets has a term."""

    def __init__(self, members: Mapping[str, Member], found: Findings, dialect: Dialect) -> None:
        self._members, self._found, self._dialect = members, found, dialect
        self._latest: dict[tuple[str, Purpose | None, bool], tuple[Sent, int]] = {}
        """By node and kind, the latest message, and the life that sent it."""
        self._promised: dict[str, Promise] = {}
        """By node, its first promise in its highest term."""
        self._votes: dict[tuple[str, int], tuple[str, Promise]] = {}
        self._campaigns: dict[tuple[str, int], Sent] = {}
        self._replies: defaultdict[str, list[tuple[Sent, int]]] = defaultdict(list)
        """By node, the replies to requests for votes, with their arrivals."""
        self._asked: defaultdict[tuple[str, str, bool], set[int]] = defaultdict(set)
        """By node and peer, the terms of the requests that have arrived: for votes (True), and all others."""
        self._vote_requests: Counter[tuple[str, str, int]] = Counter()
        """By node, candidate and term, how many have arrived."""
        self._led: set[tuple[str, int]] = set()
        self._behind: dict[tuple[str, int], tuple[Sent, int]] = {}
        """By node and life, its latest reply in an older term than the request's, and that term."""
        self._tells_own_term = False
        """Whether a reply has shown that the program does not just repeat the term of the request."""

    def received(self, message: Sent, at_ns: int) -> None:
        """Note a message that has reached its node."""
        if not message.is_reply:
            self._asked[message.dest, message.origin, message.purpose is Purpose.VOTE].add(
                message.term
            )
            if message.purpose is Purpose.VOTE:
                self._vote_requests[message.dest, message.origin, message.term] += 1
        elif message.purpose is Purpose.VOTE:
            self._replies[message.dest].append((message, at_ns))

    def sent(self, message: Sent) -> bool:
        """Check a message that leaves its node. Returns False for a reply that fits no request."""
        node = self._members[message.origin]
        if message.is_reply:
            return self._check_reply(node, message)
        self._check_term(node, message, [])
        if message.purpose is Purpose.VOTE:
            self._campaign(node, message)
        elif (node.name, message.term) not in self._led:
            self._lead(node, message)
        return True

    def _check_term(self, node: Member, message: Sent, requests: list[Receipt]) -> None:
        """A message may wait for a sync or in another thread, so only the order of request and reply is proof."""
        key = node.name, message.purpose, message.is_reply
        before, life = self._latest.get(key, (message, node.life))
        promise, term = self._promised.get(node.name), message.term
        highest = requests[0].highest if requests else None
        if promise and promise.life < node.life and term < promise.message.term:
            why, rules = node.why_lost(promise, Rule.TERM_STORED)
            text = f"is back in term {term}: {_sends(message)}\n{_had_sent(promise.message)}\n{why}"
            self._found.accuse(message, text, *rules)
        elif highest and term < highest.term:
            text = f"falls back to term {term}: {_sends(message)}\n{_had_sent(highest)}"
            self._found.accuse(message, text, Rule.TERM_RISES)
        elif life == node.life and term < before.term and not message.is_of_leader:
            text = f"falls back to term {term}: {_sends(message)}\n{_had_sent(before)}"
            self._found.accuse(message, text, Rule.TERM_RISES, is_proven=False)
        self._latest[key] = message, node.life
        if node.highest is None or term > node.highest.term:
            node.highest = message
        if message.agrees and (promise is None or term > promise.message.term):
            self._promised[node.name] = node.promise(message, next(iter(requests), None))

    def _check_reply(self, node: Member, reply: Sent) -> bool:
        requests = node.asked(reply)
        terms = self._asked[node.name, reply.dest, reply.purpose is Purpose.VOTE]
        older = [x for x in requests if x.message.term < reply.term]
        request = next((x for x in requests if x.message.term == reply.term), None)
        if requests and reply.term < min(terms):
            self._stays(node, reply, requests[-1], min(terms))
        is_behind = bool(requests) and not (older or request)
        if reply.agrees and (is_behind or (reply.purpose is Purpose.VOTE and request is None)):
            return False
        self._tells_own_term |= bool(older) and reply.term not in terms
        if not is_behind and (reply.agrees or self._tells_own_term):
            self._check_term(node, reply, requests)
        if older and reply.term not in terms and node.unread_ns < 0 and _accepts(reply, older):
            text = (
                f"is in term {reply.term}, and agrees to a request of term {older[-1].message.term}"
                f"\nIt answers {_from(older[-1])} with {reply}"
            )
            self._found.accuse(reply, text, Rule.OLDER_TERM)
        if request is None and older:
            node.open[reply.dest].remove(older[-1])
        elif request and reply.purpose is Purpose.VOTE:
            node.open[reply.dest].remove(request)
            if reply.ok:
                self._vote(node, reply, request)
        return True

    def _stays(self, node: Member, reply: Sent, request: Receipt, term: int) -> None:
        """A node may fill in its reply before it takes the term, so only its next reply is proof.

        And while it hears from a leader, it refuses a candidate without taking its term (thesis §4.2.3).
        """
        text = f"stays in term {reply.term}: it answers {_from(request)} with {reply}"
        if reply.purpose is Purpose.VOTE and reply.refuses:
            if not self._dialect.has_leader:
                self._found.accuse(reply, text, Rule.NEWER_TERM, is_proven=False)
            return
        first, newer = self._behind.get((node.name, node.life), (reply, 0))
        if reply.term < newer and first.at_ns < request.at_ns:
            self._found.accuse(reply, text, Rule.NEWER_TERM)
        self._behind[node.name, node.life] = reply, term

    def _vote(self, node: Member, reply: Sent, request: Receipt) -> None:
        if self._votes.get((node.name, reply.term), ("",))[0] == reply.dest:
            return
        text = f"votes for {reply.dest} in term {reply.term}"
        self._found.tell(reply, "vote", text)
        self._check_once(node, reply, f"{text}, with {reply}")
        self._votes[node.name, reply.term] = reply.dest, node.promise(reply, request)
        theirs = request.message.tip
        if theirs is None or Tip(*theirs) >= min(request.tip, node.tip):
            return
        if self._may_repeat_vote(node, reply):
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
        why, rules = explain_loss(node, node.tip.number)
        promise = node.log[node.tip.number].promise
        # A follower that confirms before its sync has broken that rule, whatever it compares.
        if rules != (Rule.SYNCED,) or not (promise and promise.message.is_reply):
            rules = Rule.VOTE_LOG, *rules
        is_proven = node.has_promised_more(Tip(*theirs))
        self._found.accuse(reply, f"{text}. {why}" if why else text, *rules, is_proven=is_proven)

    def _may_repeat_vote(self, node: Member, reply: Sent) -> bool:
        """Tell whether a node may have cast this vote before the term's leader extended its log.

        A crash can come between the stored vote and its reply. hashicorp/raft then grants a second request
        without comparing the logs again.
        """
        is_asked_again = self._vote_requests[node.name, reply.dest, reply.term] > 1
        has_leader = any(term == reply.term for _, term in self._led)
        return has_leader and (is_asked_again or node.unread_ns >= 0)

    def _check_once(self, node: Member, message: Sent, text: str) -> None:
        """A candidate may ask before its own vote is durable, so only a leader must remember that one."""
        if (first := self._votes.get((node.name, message.term))) is None:
            return
        chosen, promise = first
        whom = "itself" if chosen == node.name else chosen
        text += f"\nIt has voted for {whom} in that term already. {_had_sent(promise.message)}"
        if promise.life == node.life:
            rule = Rule.ONE_VOTE if message.is_reply else Rule.NEW_TERM
            self._found.accuse(message, text + _cleared(node, promise), rule)
        elif chosen != node.name or (node.name, message.term) in self._led:
            why, rules = node.why_lost(promise, Rule.VOTE_STORED)
            self._found.accuse(message, f"{text}\n{why}", *rules)

    def _campaign(self, node: Member, message: Sent) -> None:
        key = node.name, message.term
        if key in self._campaigns:
            return
        self._campaigns[key], text = message, f"asks for votes in term {message.term}"
        tip = f", with last {Tip(*message.tip)}" if message.tip and message.tip[0] > 0 else ""
        self._found.tell(message, "campaign", text + tip)
        if not self._dialect.has_later_term:
            text += f", the term in which every node starts: it sends {message}"
            self._found.accuse(message, text, Rule.NEW_TERM, is_proven=False)
        self._check_once(node, message, text)
        self._votes[key] = node.name, node.promise(message, None)

    def _lead(self, node: Member, message: Sent) -> None:
        term, campaign = message.term, self._campaigns.get((node.name, message.term))
        self._led.add((node.name, term))
        replies = self._replies[node.name]
        voters = sorted({x.origin for x, _ in replies if x.term == term and x.ok is not False})
        votes = (
            f", with the vote{('s' if len(voters) > 1 else '')} of {', '.join(voters)}"
            if voters
            else ""
        )
        self._found.tell(message, "win", f"leads in term {term}{votes}")
        dialect, supporters = self._dialect, [*voters, node.name]
        if not dialect.can_count or (campaign and dialect.is_majority(supporters)):
            return
        if node.unread_ns >= (campaign.at_ns if campaign else 0):
            return
        text = f"acts as the leader of term {term}: it sends {message} to {message.dest}"
        if campaign is None:
            earlier = max((t for name, t in self._campaigns if name == node.name), default=None)
            text += "\nIt has never asked for votes in that term"
            if earlier is not None and earlier < term:
                role = "led" if (node.name, earlier) in self._led else "was a candidate"
                self._found.accuse(message, f"{text}. It {role} in term {earlier}", Rule.NEWER_TERM)
            else:
                self._found.accuse(message, text, Rule.ELECTED)
            return
        text += f"\nWith its own, it has {len(voters) + 1} of {len(dialect.voters)} votes in that term. "
        text += _replies(replies, campaign)
        is_proven = not dialect.may_be_majority(supporters)
        self._found.accuse(message, text, Rule.ELECTED, is_proven=is_proven)


def _accepts(reply: Sent, requests: list[Receipt]) -> bool:
    """Tell whether a node agrees to requests that arrived when it was in a newer term already.

    The raft of etcd tells an old leader of that term with a reply that neither refuses nor confirms anything.
    """
    is_confirmed = reply.index and any(x.message.end == reply.index for x in requests)
    is_late = all(x.highest and x.highest.term > x.message.term for x in requests)
    return reply.agrees and is_late and bool(is_confirmed or b"true" in reply.body)


def _sends(message: Sent) -> str:
    return f"it sends {message} to {message.dest}"


def _replies(replies: list[tuple[Sent, int]], campaign: Sent) -> str:
    """Say what a candidate may have counted."""
    since = [message for message, at_ns in replies if at_ns >= campaign.at_ns]
    lines = [f"Since it asked at {clock(campaign.at_ns)}, it got{':' if since else ' no reply'}"]
    for at, message in list(enumerate(since))[-_QUOTED_MAX:]:
        copy = "a second copy of " if message in since[:at] else ""
        old = f", which is from term {message.term}" if message.term < campaign.term else ""
        lines.append(f"  {copy}{message.origin}'s {message}{old}")
    earlier = [x for x, at_ns in replies if at_ns < campaign.at_ns and x.ok]
    if earlier and since:
        votes = dict.fromkeys(f"{x.origin} in term {x.term}" for x in earlier[-_QUOTED_MAX:])
        lines.append(f"Before that election, it got the votes of {', '.join(votes)}")
    return "\n".join(lines)


def _cleared(node: Member, promise: Promise) -> str:
    """Quote the first record since a vote that sets a field to null, because that may have cleared it."""
    for message, cause in node.writes[promise.writes :]:
        if "null" in str(message):
            why = f"after {cause.origin}'s {cause}" if cause else "on a timer"
            return f"\nAt {clock(message.at_ns)}, {why}, it wrote to wal: {message}"
    return ""


def _from(request: Receipt) -> str:
    return f"{request.message.origin}'s {request.message}"


def _had_sent(message: Sent) -> str:
    return f"At {clock(message.at_ns)} it sent {message} to {message.dest}"
