"""Scenarios as plain text, after etcd's interaction tests: `> command`, and below it what it did.

    cluster N [field=value …]      start N nodes with empty logs; fields of `CoreConfig`
    preload N [terms …] [term=T]   give a node a log of one-entry batches, and restart it
    elect N                        N campaigns and wins; all followers learn the commit index
    campaign N · beat N · tick N   N's timer fires at its deadline · after a heartbeat interval · now
    forget N                       N's follower learns that the process of its leader is dead
    wait MS · timers               let time pass; nobody is ticked · tell when each timer fires
    propose N WORD …               as the leader: one batch per word
    read N ID [lease|MS]           a linearizable read · one by lease · one that may be MS old
    deliver A>B [KIND] [first|last]   in one turn of B: all that waits, or one; * = any node
    repeat A>B KIND · drop A>B [KIND]   hand over a copy · lose
    persist N [COUNT]              complete storage requests
    settle [N …]                   deliver and persist until all is quiet; tells only what changed.
                                   With nodes: only among these; other messages wait
    restart N [RECORDS] · isolate N … · heal   of the write in flight only RECORDS survive
    snapshot N INDEX · install N   N stores a snapshot, and drops its log up to there · N has fetched
                                   the snapshot that it was offered, and takes it over
    join N · voters N A B …        start node N, which is no member yet · the leader N begins to change the
                                   voters to A B …; its heartbeats take the next steps
    transfer N TARGET              the leader N hands over
    show N …                       log, and on a leader its followers

Places are written index@term. Indented lines are messages that left, `disk` what was asked of it,
and `=` a node's state, where it changed.
"""

from collections.abc import Callable, Sequence

from node.raft.cause import Reason
from node.raft.core import Core
from node.raft.messages import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    Message,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    SnapshotOffer,
    TimeoutNow,
    Vote,
    VoteReply,
    Wake,
)
from node.raft.types import Batch, BatchMeta, Membership, NodeId, ReadContext
from node.wire.messages import MESSAGE_TYPES, NodeBeat, Parcel, SnapshotFetch, SnapshotPart
from tests.node.raft.kit import BATCH_BYTES, MS, Cluster

KINDS = {kind.__name__: kind for kind in MESSAGE_TYPES.values()}


def batch_text(batch: Batch | BatchMeta) -> str:
    meta = batch.meta if isinstance(batch, Batch) else batch
    return f"{meta.base_index}@{meta.term}"


def message_text(message: Message) -> str:
    return f"{message.sender}>{message.to} {type(message).__name__} t{message.term}" + _rest(
        message
    )


def _rest(message: Message) -> str:
    assert not isinstance(message, Parcel)
    match message:
        case PreVote() | Vote():
            return f" last {message.last_index}@{message.last_term}"
        case PreVoteReply() | VoteReply():
            return " granted" if message.granted else " refused"
        case Append():
            batches = " ".join(map(batch_text, message.batches)) or "nothing"
            place = f"{message.prev_index}@{message.prev_term}"
            return f" behind {place}: {batches}, commit {message.commit}"
        case AppendReply(ok=True):
            return f" ok {message.index}"
        case AppendReply():
            return f" refused {message.index}, try {message.hint_index}@{message.hint_term}"
        case Heartbeat() | HeartbeatReply():
            return f" commit {message.commit} round {message.round}"
        case ReadIndex():
            return f" round {message.round}"
        case ReadIndexReply():
            return f" round {message.round} index {message.index}"
        case TimeoutNow() | Wake():
            return ""
        case SnapshotOffer():
            return f" {message.index}@{message.last_term}"
        case NodeBeat() | SnapshotFetch() | SnapshotPart():
            raise AssertionError("of no group")


def core_text(core: Core) -> str:
    return (
        f"{core.role.value} t{core.term} vote {core.vote} leader {core.leader},"
        f" last {core.log.last_index}@{core.log.last_term}"
        f" durable {core.durable_index} commit {core.commit}"
    )


def membership_text(membership: Membership) -> str:
    text = f"voters {' '.join(map(str, membership.voters))}"
    if membership.outgoing:
        text += f", and still {' '.join(map(str, membership.outgoing))}"
    if membership.learners:
        text += f", learners {' '.join(map(str, membership.learners))}"
    return text


class Transcript:
    """Runs the commands of one scenario on one cluster."""

    def __init__(self) -> None:
        self.cluster = Cluster(1)
        self.lines: list[str] = []
        self.states: dict[int, str] = {}
        self.members: dict[int, str] = {}
        self.grants_told: dict[int, int] = {}

    def run(self, command: str) -> list[str]:
        """Execute one line; return what it did."""
        self.lines = []
        verb, *words = command.split()
        act: Callable[[Sequence[str]], None] = getattr(self, f"do_{verb}")
        act(words)
        self._tell_states()
        return self.lines

    # ---- commands --------------------------------------------------------------------------

    def do_cluster(self, words: Sequence[str]) -> None:
        settings = dict(word.split("=") for word in words[1:])
        self.cluster = Cluster(int(words[0]), **{key: int(val) for key, val in settings.items()})
        self.states, self.members = {}, {}
        self.grants_told = dict.fromkeys(self.cluster.nodes, 0)
        self._tell_states()
        self.lines = [f"a new cluster of {words[0]}: followers in term 0, with empty logs"]

    def do_preload(self, words: Sequence[str]) -> None:
        terms = [int(word) for word in words[1:] if "=" not in word]
        later = [int(word.removeprefix("term=")) for word in words[1:] if "=" in word]
        self.cluster.preload(int(words[0]), terms, max(later, default=None))

    def do_elect(self, words: Sequence[str]) -> None:
        self.cluster.elect(int(words[0]))
        self.cluster.heartbeat(int(words[0]))

    def do_campaign(self, words: Sequence[str]) -> None:
        self._tell(int(words[0]), self.cluster.at_deadline(int(words[0])))

    def do_beat(self, words: Sequence[str]) -> None:
        self.cluster.now += self.cluster.core(1).config.heartbeat_ns
        self.do_tick(words)

    def do_tick(self, words: Sequence[str]) -> None:
        self._tell(int(words[0]), self.cluster.tick(int(words[0])))

    def do_forget(self, words: Sequence[str]) -> None:
        self.cluster.core(int(words[0])).forget_leader(self.cluster.now, 30 * MS)

    def do_timers(self, words: Sequence[str]) -> None:
        for number, core in self.cluster.cores():
            after = (core.next_deadline - self.cluster.now) / MS
            self.lines.append(f"{number}: in {after:.0f} ms")

    def do_wait(self, words: Sequence[str]) -> None:
        self.cluster.now += int(words[0]) * MS

    def do_propose(self, words: Sequence[str]) -> None:
        number = int(words[0])
        core = self.cluster.core(number)
        for word in words[1:]:
            if core.accepts(BATCH_BYTES) and not core.hands_over:
                self._tell(number, self.cluster.propose(number, word))
                continue
            reason = "it is not the leader"
            if core.leadership is not None:
                reason = "it hands over" if core.hands_over else "too much is uncommitted"
            self.lines.append(f"{number} refuses {word}: {reason}")

    def do_read(self, words: Sequence[str]) -> None:
        number = int(words[0])
        core, age = self.cluster.core(number), words[2] if len(words) > 2 else "0"
        if age == "lease":
            core.read_by_lease(ReadContext(int(words[1])))
        else:
            core.read(ReadContext(int(words[1])), int(age) * MS)
        self._tell(number, self.cluster.turn(number))

    def do_transfer(self, words: Sequence[str]) -> None:
        number, target = map(int, words)
        refusal = self.cluster.nodes[number].policy.transfer(
            NodeId(target), Reason.REQUEST, self.cluster.now
        )
        self.lines += [f"refused: {refusal.value}"] if refusal else []
        self._tell(number, self.cluster.turn(number))

    def do_deliver(self, words: Sequence[str]) -> None:
        chosen = self._chosen(words)
        for receiver in self.cluster.nodes:
            waiting = [message for message in chosen if message.to == receiver]
            if "first" in words or "last" in words:
                waiting = waiting[:1] if "first" in words else waiting[-1:]
            if waiting:
                self._tell(receiver, self.cluster.deliver(*waiting))

    def do_repeat(self, words: Sequence[str]) -> None:
        message = self._chosen(words)[0]
        self._tell(message.to, self.cluster.step(message))

    def do_drop(self, words: Sequence[str]) -> None:
        for message in self._chosen(words):
            self.cluster.network.remove(message)
            self.lines.append(f"lost: {message_text(message)}")

    def do_persist(self, words: Sequence[str]) -> None:
        counts = [int(word) for word in words[1:]]
        sent = self.cluster.persist(int(words[0]), *counts)
        self._tell(int(words[0]), sent)

    def do_settle(self, words: Sequence[str]) -> None:
        cluster, members = self.cluster, [int(word) for word in words] or list(self.cluster.nodes)
        busy = True
        while busy:
            busy = False
            for number in members:
                arriving = [m for m in cluster.between(to=number) if m.sender in members]
                busy |= bool(arriving or cluster.nodes[number].in_flight)
                if arriving:
                    cluster.deliver(*arriving)
                cluster.persist(number)
        for number in self.cluster.nodes:
            self._tell_grants(number)

    def do_restart(self, words: Sequence[str]) -> None:
        self.cluster.crash(*map(int, words))
        self.grants_told[int(words[0])] = 0

    def do_join(self, words: Sequence[str]) -> None:
        self.cluster.join(int(words[0]))
        self.grants_told[int(words[0])] = 0

    def do_voters(self, words: Sequence[str]) -> None:
        leader, *voters = map(int, words)
        self.cluster.core(leader).change_voters(tuple(map(NodeId, voters)))
        self._tell(leader, self.cluster.turn(leader))

    def do_snapshot(self, words: Sequence[str]) -> None:
        number, index = int(words[0]), int(words[1])
        limit = self.cluster.core(number).release_limit
        if index > limit:
            self.lines.append(f"{number} keeps its log behind {limit}: another node may need it")
        else:
            self.cluster.nodes[number].save_snapshot(index)
            self.do_show(words[:1])

    def do_install(self, words: Sequence[str]) -> None:
        node = self.cluster.nodes[int(words[0])]
        assert node.offer is not None, "nobody offered a snapshot"
        node.install(self.cluster.nodes[node.offer.sender].disk.membership)
        self._tell(int(words[0]), self.cluster.turn(int(words[0])))

    def do_isolate(self, words: Sequence[str]) -> None:
        self.cluster.isolate(*map(int, words))

    def do_heal(self, words: Sequence[str]) -> None:
        self.cluster.heal()

    def do_show(self, words: Sequence[str]) -> None:
        for number in map(int, words):
            core = self.cluster.core(number)
            log = " ".join(map(batch_text, core.log.batches)) or "empty"
            if core.log.start.index:
                log = f"(snapshot to {core.log.start.index}@{core.log.start.term}) {log}"
            self.lines.append(f"{number}: {log}")
            progresses = core.leadership.progress if core.leadership else {}
            for peer, progress in progresses.items():
                self.lines.append(
                    f"   {peer} {progress.state.value} match {progress.match}"
                    f" next {progress.next} in flight {len(progress.inflight)}"
                )

    # ---- telling what happened -----------------------------------------------------------------

    def _chosen(self, words: Sequence[str]) -> list[Message]:
        ends = [None if end == "*" else int(end) for end in words[0].split(">")]
        kinds = [KINDS[word] for word in words[1:] if word in KINDS]
        chosen = self.cluster.between(ends[0], ends[1], kinds[0] if kinds else None)
        assert chosen, f"no such message: {' '.join(words)}"
        return chosen

    def _tell(self, number: int, sent: Sequence[Message]) -> None:
        ready = self.cluster.nodes[number].ready
        stored = []
        if ready.truncate_from is not None:
            stored.append(f"cut from {ready.truncate_from}")
        if ready.start is not None:
            stored.append(f"begin anew behind {ready.start.index}@{ready.start.term}")
        if ready.hard_state is not None:
            old, new = self.cluster.nodes[number].disk.hard_state, ready.hard_state
            same = (old.term, old.vote) == (new.term, new.vote)
            stored.append("members" if same else f"term {new.term} vote {new.vote}")
        if ready.append:
            stored.append("append " + " ".join(map(batch_text, ready.append)))
        if stored:
            self.lines.append(f"disk {number}: {', '.join(stored)}")
        self.lines += [f"  {message_text(message)}" for message in sent]
        self._tell_grants(number)

    def _tell_grants(self, number: int) -> None:
        grants = self.cluster.nodes[number].grants
        for grant in grants[self.grants_told[number] :]:
            outcome = f"at index {grant.index}" if grant.ok else "refused"
            self.lines.append(f"read {grant.context} on {number}: {outcome}")
        self.grants_told[number] = len(grants)

    def _tell_states(self) -> None:
        for number, core in self.cluster.cores():
            state = f"= {number} {core_text(core)}"
            if self.states.get(number) != state:
                self.lines.append(state)
            self.states[number] = state
            members = membership_text(core.membership)
            if self.members.get(number, members) != members:
                self.lines.append(f"  {number} has {members}")
            self.members[number] = members
