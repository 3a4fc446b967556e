"""Follows the value of a wrong answer: who acknowledged the write, who answered, and what reached that node."""

from collections import Counter
from collections.abc import Iterator
from functools import cached_property
from typing import Final

from cluster.external.maelstrom.inference.messages import entries_of, terms_of
from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.rules import Rule
from cluster.external.maelstrom.wire import is_client
from cluster.testing.check.audit.inquiry import Inquiry
from cluster.testing.check.audit.members import Tip
from cluster.testing.check.audit.words import clock, listed

_KINDS_MAX: Final = 4
_CHANGES_MAX: Final = 20
"""So many of the last changes of a key are searched in the logs."""
_CHANGES: Final = {"write": "value", "cas": "to"}
"""The requests that change a key, and their fields with the new value."""


class Trail:
    """A read or cas whose answer misses the last acknowledged change of its key."""

    def __init__(self, inquiry: Inquiry, request: Sent) -> None:
        self._inquiry, self._request = inquiry, request
        messages = inquiry.messages
        self._answers = {asked: answers[0] for asked, answers in inquiry.answers.items()}
        self._answer = answer = self._answers[request]
        self._peers = [x for x in inquiry.between_nodes if x.at_ns <= answer.at_ns]
        self._changes = [
            x
            for x in messages
            if is_client(x.origin)
            and x.kind in _CHANGES
            and x.fields.get("key") == request.fields.get("key")
            and x.at_ns < answer.at_ns
            and x is not request
        ]
        acked = [x for x in self._changes if (ack := self._ack(x)) and ack.at_ns <= request.at_ns]
        acked.sort(key=lambda x: self._answers[x].at_ns)
        firsts: dict[object, Sent] = {}
        for change in acked:  # a retry changes nothing
            firsts.setdefault(change.operation, change)
        self._write = next(reversed(firsts.values()), None)
        value = answer.fields.get("value", ...)
        self.source = next((x for x in reversed(self._changes) if _value(x) == value), None)
        """The last change whose value the answer has."""

    @property
    def is_current(self) -> bool:
        """Whether the answer has the value of the last acknowledged change."""
        return self._write is not None and _value(self._write) == self._answer.fields.get("value")

    def _ack(self, change: Sent) -> Sent | None:
        answer = self._answers.get(change)
        return answer if answer and answer.kind != "error" else None

    def lines(self) -> Iterator[str]:
        """Yield the way of the value."""
        request, answer, write = self._request, self._answer, self._write
        if write and (ack := self._ack(write)):
            yield f"{ack.origin} acknowledged {write} at {clock(ack.at_ns)}. {self._spread(write)}".strip()
        yield f"{answer.origin} answered {request} at {clock(answer.at_ns)} with {answer}."
        if (source := self.source) and not self.is_current:
            reply = self._answers.get(source)
            fate = f"answered at {clock(reply.at_ns)} with {reply}" if reply else "never answered"
            yield f"That value is from {source}, sent to {source.dest} at {clock(source.at_ns)} and {fate}."
        if write and (ack := self._ack(write)):
            has_gap = any(ack.at_ns <= x <= answer.at_ns for x in self._inquiry.gaps)
            doubt = ", as far as the recording shows; it has a gap there" if has_gap else ""
            yield f"Between the write and the answer, {answer.origin} got {self._reached(ack.at_ns)}{doubt}."
            notes = self._inquiry.audit.members[answer.origin].starts
            for at_ns in [x for x in notes if write.at_ns < x < answer.at_ns][-1:]:
                yield f"{answer.origin} started again at {clock(at_ns)}."

    def _arrives(self, message: Sent, since_ns: int = 0) -> bool:
        return any(since_ns <= at_ns <= self._answer.at_ns for at_ns in message.arrivals)

    def _carriers(self, request: Sent) -> list[Sent]:
        return [x for x in self._peers if x.at_ns >= request.at_ns and _holds(x.fields, request)]

    def _spread(self, write: Sent) -> str:
        carriers = self._carriers(write)
        if any(x.is_cut and x.at_ns >= write.at_ns and x not in carriers for x in self._peers):
            return ""  # the rest of such a message may have it
        if not carriers:
            return "No message between nodes shows that key and value."
        reached = {x.dest for x in carriers if self._arrives(x)} - {write.dest}
        text = f"Messages with it reached {listed(reached) or 'no other node'}"
        reader = self._answer.origin
        if reader in (*reached, write.dest):
            return f"{text}."
        dropped = [x.dropped for x in carriers if x.dest == reader]
        why = next(filter(None, dropped), "it was still under way") if dropped else "none was sent"
        return f"{text}, but not {reader}: {why}." if reached else f"{text}. For {reader}, {why}."

    def _reached(self, since_ns: int) -> str:
        got = [
            x for x in self._peers if x.dest == self._answer.origin and self._arrives(x, since_ns)
        ]
        kinds = Counter(f"{x.kind} from {x.origin}" for x in got)
        text = ", ".join(f"{count} {kind}" for kind, count in kinds.most_common(_KINDS_MAX))
        return (
            text + (" and others" if len(kinds) > _KINDS_MAX else "")
            or "no message of another node"
        )

    def suspicion(self) -> tuple[str, tuple[Rule, ...]]:
        """Return what explains the answer if no message broke a rule, and the rules that it fits."""
        request, answer, audit = self._request, self._answer, self._inquiry.audit
        reigns = [x for x in audit.replication.reigns.values() if x.first.at_ns <= answer.at_ns]
        if not reigns or self._inquiry.gaps:
            return "", ()
        reader, newest = answer.origin, max(reigns, key=lambda reign: reign.first.term)
        is_direct = request.kind == "read" and not self._carriers(request)
        leads = list[tuple[str, Rule]]()
        heard = (x for x in self._peers if x.dest == reader and self._arrives(x, request.at_ns))
        if is_direct and not any(heard):
            leads.append((f"{reader} answered without a message of another node.", Rule.READ))
        # An encoding that hides a write also hides a read.
        is_legible = audit.replication.can_count and any(
            map(self._carriers, self._changes[-_CHANGES_MAX:])
        )
        is_legible = is_legible and not any(
            x.is_cut and x.at_ns >= request.at_ns for x in self._peers
        )
        if (
            is_direct
            and is_legible
            and (newest.own_commit_ns is None or newest.own_commit_ns > request.at_ns)
        ):
            text = (
                f"The read did not go through the log. When it arrived, {newest.first.origin} had not committed"
                f" an entry of its term {newest.first.term}. It began that term with {newest.first}."
            )
            leads.append((text, Rule.READ_OWN_TERM))
        leads = self._replaced() or leads + self._exposed()
        if not (leads or is_direct):
            leads = self._executed()
        return " ".join(text for text, _ in leads), tuple(rule for _, rule in leads)

    def _entries(self, request: Sent | None) -> set[Tip]:
        """Return the entries that seem to hold a request."""
        if request is None:
            return set()
        later = (x for x in self._sent_entries.items() if x[1][0] >= request.at_ns)
        return {tip for tip, (_, entry) in later if _holds(entry, request, 2)}

    @cached_property
    def _sent_entries(self) -> dict[Tip, tuple[int, object]]:
        """Every entry that a leader has sent, and when it first did."""
        found: dict[Tip, tuple[int, object]] = {}
        for x in self._peers:
            for (index, term), entry in zip(
                (terms_of(x) or {}).items(), entries_of(x), strict=False
            ):
                found.setdefault(Tip(term, index), (x.at_ns, entry))
        return found

    def _replaced(self) -> list[tuple[str, Rule]]:
        """Look among the entries that leaders have replaced for one that concerns the answer."""
        reader, request = self._answer.origin, self._request
        cuts = self._inquiry.audit.members[reader].cuts
        gone = {tip: x.at_ns for x in cuts if x.at_ns <= self._answer.at_ns for tip in x.entries}

        def replaced(tip: Tip) -> str:
            return f"At {clock(gone[tip])}, a leader replaced {reader}'s {tip}"

        if (own := self._entries(request)) and own <= gone.keys():
            text = f"{replaced(min(own))}, which held that {request.kind}. It was answered anyway."
            return [(text, Rule.OWN_ENTRY)]
        if (sources := self._entries(self.source)) and sources <= gone.keys():
            text = f"{replaced(min(sources))}, which held {self.source}. So {reader} has executed an entry that was not committed."
            return [(text, Rule.FOLLOWER_COMMIT)]
        for change in reversed(self._changes[-_CHANGES_MAX:]):
            entries = self._entries(change)
            if rivals := [x for x in gone if x.number in {y.number for y in entries}]:
                which = "which" if min(rivals) in entries else "and the new entry"
                text = f"{replaced(min(rivals))}, {which} held {change}. If {reader} had executed the old entry, its value of that key is wrong."
                return [(text, Rule.FOLLOWER_COMMIT)]
        return []

    def _exposed(self) -> list[tuple[str, Rule]]:
        exposures = self._inquiry.audit.replication.exposures[self._answer.origin]
        earlier = [x for x in exposures if x.at_ns <= self._answer.at_ns]
        return [(f"{x}.", Rule.FOLLOWER_COMMIT) for x in earlier[-1:]]

    def _executed(self) -> list[tuple[str, Rule]]:
        reader = self._answer.origin
        log = self._inquiry.audit.members[reader].log
        kept = [
            x
            for x in self._entries(self._write)
            if x.number in log and log[x.number].term == x.term
        ]
        if not kept:
            return []
        text = f"{reader} has {self._write} in its log, as {min(kept)}, and the {self._request.kind} came later."
        return [(text, Rule.EXECUTES)]


def _value(change: Sent) -> object:
    return change.fields.get(_CHANGES[change.kind])


def _holds(part: object, request: Sent, depth: int = 0) -> bool:
    """Tell whether a message seems to contain a request: its key beside its new value, or beside its type.

    The fields of the message itself count only with the name `key`, because terms and indexes are numbers too.
    """
    if not isinstance(part, dict | list):
        return False
    values = list(part.values()) if isinstance(part, dict) else part
    if isinstance(part, dict) and "key" in part and any(x in values for x in ("read", *_CHANGES)):
        # It has the client's own words, so a number in another field is no evidence.
        names = [x for x in ("key", "value", "from", "to") if x in request.fields and x in part]
        if request.kind not in values or any(part[x] != request.fields[x] for x in names):
            return False
    other = _value(request) if request.kind in _CHANGES else request.kind
    is_nested = depth > 1 or "key" in part
    if is_nested and request.fields.get("key") in values and other in values:
        return True
    return any(_holds(each, request, depth + 1) for each in values)
