"""Tells a stall: what repeats after the last fault, who is silent, and what is refused."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence, Set
from typing import Final

from cluster.external.maelstrom.addresses import INIT_CLIENT
from cluster.external.maelstrom.journal import Purpose, Sent, Step
from cluster.external.maelstrom.wire import WAL, is_client
from cluster.testing.check.audit.inquiry import Inquiry
from cluster.testing.check.audit.words import clock, listed, times
from wal.common.quantities import MS

_KINDS_MAX: Final = 8
_REPEATS_MIN: Final = 3


class Stall:
    """The messages from the end of the faults to the failure."""

    def __init__(self, inquiry: Inquiry, began_ns: int, absent: Set[str] = frozenset()) -> None:
        """The `absent` nodes still have faults."""
        self._inquiry, self.began_ns = inquiry, began_ns
        self._present = [name for name in inquiry.audit.members if name not in absent]
        self._messages, self._peers, self._unread = (
            [x for x in part if x.at_ns >= began_ns and absent.isdisjoint((x.origin, x.dest))]
            for part in (inquiry.messages, inquiry.between_nodes, inquiry.unread)
        )
        self.has_written = any(
            x.kind in ("write_ok", "cas_ok") and is_client(x.dest) for x in self._messages
        )
        speakers = {x.origin for x in self._peers}
        self._silent = [name for name in self._present if name not in speakers]

    def lines(self) -> list[str]:
        """Return what each node does in that time."""
        end = clock(self._inquiry.end_ns)
        have = "has" if len(self._present) == 1 else "have"
        head = f"From here to {end}, {listed(self._present)} {have} no faults. In that time:"
        return [head, *self._repeats(), *self._silence(), *self._disks(), *self._clients()]

    def _repeats(self) -> Iterator[str]:
        groups: defaultdict[tuple[object, ...], list[Sent]] = defaultdict(list)
        for x in self._peers:
            groups[x.kind, x.purpose, x.is_reply, x.refuses].append(x)
        early_ns = self.began_ns + (self._inquiry.end_ns - self.began_ns) // 10
        lasting = [group for group in groups.values() if group[-1].at_ns > early_ns]
        common = sorted(lasting or groups.values(), key=len, reverse=True)
        for group in sorted(common[:_KINDS_MAX], key=lambda group: group[0].at_ns):
            senders, last = Counter(x.origin for x in group), group[-1]
            verb = "refuse" if last.refuses else "send"
            verb += ("s" if len(senders) == 1 else "") + (" with" if last.refuses else "")
            text = f"{listed(senders)} {verb} {last.kind} {times(len(group))}"
            if len({str(x) for x in group[:: max(1, len(group) // 50)]} | {str(last)}) == 1:
                yield f"{text}, to {listed({x.dest for x in group})}{(', always' if len(group) > 1 else '')}: {last}."
            else:
                yield f"{text}; the last, from {last.origin} to {last.dest} at {clock(last.at_ns)}: {last}."
        if rest := common[_KINDS_MAX:]:
            yield f"{len(rest)} rarer kinds of messages are left out."

    def _silence(self) -> Iterator[str]:
        if (silent := self._silent) and len(self._present) > 1:
            got = sum(x.dest in silent for x in self._peers)
            verbs = ("is", "it sends", "gets") if len(silent) == 1 else ("are", "they send", "get")
            yield f"{listed(silent)} {verbs[0]} silent: {verbs[1]} nothing to other nodes, and {verbs[2]} {got or 'no'} messages of them."

    def _writers(self) -> dict[str, list[Sent]]:
        """Return the silent nodes that keep writing to wal, with their writes."""
        members = self._inquiry.audit.members
        writes = {
            name: [x.message for x in members[name].writes if x.message.at_ns >= self.began_ns]
            for name in self._silent
        }
        return {name: each for name, each in writes.items() if len(each) >= _REPEATS_MIN}

    def _disks(self) -> Iterator[str]:
        """A node whose syncs are missing may hold all its messages back. One such node stands for all."""
        if not (writers := self._writers()):
            return
        (name, writes), *others = writers.items()
        kinds = Counter(x.kind for x in self._messages if {x.origin, x.dest} == {name, WAL})
        yield (
            f"{name} writes to wal {times(len(writes))}, last {writes[-1]}."
            f" It sends {kinds['sync']} sync, and gets {kinds['sync_ok']} sync_ok."
        )
        if others:
            yield f"{listed(other for other, _ in others)} also {'keeps' if len(others) == 1 else 'keep'} writing to wal."

    def _mute(self) -> str:
        """Say why nodes may send nothing: their timer, their syncs, or their way of sending."""
        answers = any(is_client(x.dest) and x.dest != INIT_CLIENT for x in self._messages)
        if not (writers := self._writers()):
            return "They answer clients, but no timer makes them act." if answers else ""
        name, writes = next(iter(writers.items()))
        late = (x for x in self._messages if x.at_ns >= writes[len(writes) // 2].at_ns)
        node = self._inquiry.audit.members[name]
        text = f"{name} keeps storing records, so it does act."
        if not any((x.origin, x.kind) == (name, "sync") for x in late):
            past = (
                "after its last sync_ok, it asks for no further"
                if node.synced
                else "it never asks for a"
            )
            return f"{text} But {past} sync, so messages that wait for one never leave."
        if answers:
            return f"{text} Its syncs end, and clients get answers. Only the messages to other nodes are missing."
        return f"{text} Its syncs end, but no message leaves afterwards, not even to a client."

    def _clients(self) -> Iterator[str]:
        """Nodes that treat their clients alike share a line."""
        alike: defaultdict[str, Counter[str]] = defaultdict(Counter)
        answers = {(x.dest, x.reply_to): x for x in self._messages if is_client(x.dest)}
        for x in self._messages:
            if is_client(x.origin) and x.origin != INIT_CLIENT:
                answer = answers.get((x.origin, x.msg_id))
                what = (
                    "no answer"
                    if answer is None
                    else str(answer)
                    if answer.kind == "error"
                    else answer.kind
                )
                alike[what][x.dest] += 1
        for what, nodes in sorted(alike.items(), key=lambda x: -x[1].total())[:_REPEATS_MIN]:
            each = ", ".join(f"{count} at {name}" for name, count in sorted(nodes.items()))
            yield f"Requests of clients get {what}: {each}."

    def diagnosis(self) -> str:
        """Name the first step of Raft that does not happen; empty if the messages do not show one."""
        of = {
            (purpose, is_reply): [
                x for x in self._peers if (x.purpose, x.is_reply) == (purpose, is_reply)
            ]
            for purpose in Purpose
            for is_reply in (False, True)
        }
        if not self._peers and len(self._present) > 1:
            return f"No node sends anything to another one.\n{self._mute()}".strip()
        if len(self._inquiry.audit.members) == 1 and self._writers():
            return "The node keeps storing records, but acknowledges no write. A single node is its own majority, and gets no reply that could trigger a commit."
        if any(x.is_reply or x.purpose is None for x in self._unread):  # it may be the missing step
            return ""
        if appends := of[Purpose.APPEND, False] + of[Purpose.HEARTBEAT, False]:
            replies = of[Purpose.APPEND, True] + of[Purpose.HEARTBEAT, True]
            last = max(appends, key=lambda x: x.at_ns)
            terms = {x.term for x in appends}
            if len(terms) > _REPEATS_MIN and (
                text := self._unsteady(of[Purpose.VOTE, False], len(terms))
            ):
                return f"{text} {self._replication(last, appends, replies)}".strip()
            if last.at_ns > (self.began_ns + self._inquiry.end_ns) // 2:
                return self._replication(last, appends, replies)
        for purpose in (Purpose.VOTE, Purpose.PRE_VOTE):
            if len(requests := of[purpose, False]) >= _REPEATS_MIN:
                return self._election(requests, of[purpose, True])
        return ""

    def _election(self, requests: Sequence[Sent], replies: Sequence[Sent]) -> str:
        what = "pre-votes" if requests[0].purpose is Purpose.PRE_VOTE else "votes"
        voters: defaultdict[tuple[str, int], list[Sent]] = defaultdict(list)
        for x in replies:
            if x.ok:
                voters[x.dest, x.term].append(x)
        needed = len(self._inquiry.dialect.voters) // 2
        if won := [each for each in voters.values() if len({x.origin for x in each}) >= needed]:
            return self._idle_winner(won[-1], len(won), what)
        askers = sorted({x.origin for x in requests})
        lines = [f"Nobody gets a majority of {what}."]
        lines += (self._fate(name, requests, replies) for name in askers[:_REPEATS_MIN])
        if idle := self._inquiry.dialect.voters.intersection(self._present).difference(askers):
            ask = "asks" if len(idle) == 1 else "ask"
            lines.append(f"{listed(idle)} never {ask} for {what}, as if no election timer ran.")
        return "\n".join(lines)

    def _idle_winner(self, votes: Sequence[Sent], count: int, what: str) -> str:
        """Say what a candidate does with a majority, if it does not lead."""
        name, term = votes[0].dest, votes[0].term
        lines = [
            (
                f"A candidate has a majority of {what} {times(count)}, but sends nothing as a leader."
                f" In term {term}, {name} has its own and that of {listed({x.origin for x in votes})}."
            )
        ]
        steps = (x for x in self._inquiry.journal if isinstance(x, Step) and x.cause)
        sent = [y for x in steps if x.cause in votes for y in x.sent]
        done = [f"{x} to {x.dest}" for x in sent[:1]]
        lines.append(f"When these arrive, it sends {done[0] if done else 'nothing'}.")
        ends = [x.index for x in self._peers if x.origin == name and x.tip and not x.is_reply]
        if ends and ends[0] != ends[-1]:
            lines.append(f"Its log grows from entry {ends[0]} to {ends[-1]}, so it takes requests.")
        return "\n".join(lines)

    def _fate(self, name: str, requests: Sequence[Sent], replies: Sequence[Sent]) -> str:
        """Say how each other node treats a candidate in the second half of the time."""
        own = [x for x in requests if x.origin == name]
        last, since_ns = own[-1], own[len(own) // 2].at_ns
        terms = "always the same term" if own[0].term == last.term else "rising terms"
        parts = [f"{name} asks with {terms}, last {last}."]
        for other in (x for x in self._present if x != name):
            got = [
                x for x in replies if (x.origin, x.dest) == (other, name) and x.at_ns >= since_ns
            ]
            theirs = next((x for x in reversed(requests) if x.origin == other), None)
            if not got:
                newer = f", and asks with term {theirs.term} itself" if theirs else ""
                parts.append(f"{other} never replies{newer}.")
            elif any(x.ok for x in got):
                parts.append(f"{other} agrees.")
            else:
                parts.append(f"{other} refuses with {got[-1]}{_compared(last, theirs)}.")
        return " ".join(parts)

    def _unsteady(self, requests: Sequence[Sent], reigns: int) -> str:
        """Say how long a node had heard nothing from a leader when it deposed it."""
        heard: dict[str, int] = {}
        leaders: dict[int, str] = {}
        gaps, seen, wanted = list[int](), set[int](), set(requests)
        for x in self._peers:
            if x.is_of_leader:
                heard[x.dest] = heard[x.origin] = x.at_ns
                leaders[x.term] = x.origin
            elif x in wanted and x.term not in seen and x.origin in heard:
                seen.add(x.term)
                gaps.append(x.at_ns - heard[x.origin])
        if not gaps:
            return ""
        gap_ms = sorted(gaps)[len(gaps) // 2] // MS
        again = {x.term for x in requests if leaders.get(x.term - 1) == x.origin}
        who = "The leader itself" if 2 * len(again) > reigns else "A node"
        return f"No leader lasts: there are {reigns}. {who} usually asks for votes {gap_ms} ms after the last append."

    def _replication(self, last: Sent, appends: Sequence[Sent], replies: Sequence[Sent]) -> str:
        leader, logs = last.origin, self._inquiry.audit.replication
        own = [x for x in appends if (x.origin, x.term) == (leader, last.term)]
        got = sorted(
            (x for x in replies if x.dest == leader and x.at_ns >= own[0].at_ns),
            key=lambda x: x.at_ns,
        )
        text = f"{leader} leads in term {last.term}"
        if not got:
            return f"{text}, but none of its {len(own)} messages gets a reply."
        if stuck := _stuck(own, got):
            return f"{text}. {stuck}"
        if not any(x.end is None or x.count for x in own if x.purpose is Purpose.APPEND):
            return f"{text}, and the others answer it, but it never sends a new entry."
        commit = max((x.commit for x in own if x.commit is not None), default=None)
        reign = logs.reigns.get((leader, last.term))
        if not (reign and reign.is_known and logs.can_count and self._inquiry.dialect.has_commit):
            return ""
        confirmed = min(logs.on_majority(reign), max(reign.last, reign.inherited))
        if commit is None or confirmed <= 0:
            return ""
        if commit <= max(own[0].commit or 0, reign.inherited) < confirmed:
            return f"{text}. A majority has confirmed its entries up to {confirmed}, but its commit index stays at {commit}."
        if commit > (own[0].commit or 0) and not self.has_written:
            return f"{text}, and its commit index rises to {commit}, but it acknowledges no write."
        return ""


def _compared(request: Sent, own: Sent | None) -> str:
    """Compare a candidate's log with that of a node which refuses it."""
    if own is None or own.tip is None or request.tip is None:
        return ""
    if own.tip > request.tip:
        return ", and its log is newer"
    return f", although its log is {'the same' if own.tip == request.tip else 'older'}"


def _stuck(appends: Sequence[Sent], replies: Sequence[Sent]) -> str:
    """Describe a follower that makes no progress in the second half of the time."""
    middle_ns = (appends[0].at_ns + appends[-1].at_ns) // 2
    for name in sorted({x.dest for x in appends}):
        sent = [
            x for x in appends if x.dest == name and x.at_ns > middle_ns and x.index is not None
        ]
        got = [x for x in replies if x.origin == name and x.at_ns > middle_ns]
        refused = [x for x in got if x.refuses]
        if len(sent) < _REPEATS_MIN:
            continue
        if not got:
            return f"{name} does not reply to its last {len(sent)} messages, such as {sent[-1]}."
        if 2 * len(refused) > len(sent):
            earliest = min(x.index or 0 for x in sent)
            return f"{name} refuses {len(refused)} of its last {len(sent)} appends. None of them has a previous index below {earliest}. It answers {sent[-1]} with {refused[-1]}."
    return ""
