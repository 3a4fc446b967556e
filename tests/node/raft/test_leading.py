"""The leader's half of replication: Raft §5.3, §5.4.2, §8, windows, probes and budgets."""

from itertools import pairwise

import pytest

from node.raft.core import Core
from node.raft.messages import Append, AppendReply, Heartbeat, Message
from node.raft.progress import Progress, ProgressState
from node.raft.types import Index, NodeId, Role, Term
from tests.node.raft.kit import BATCH_BYTES, MS, Cluster, Node, make_batch, make_log
from tests.node.raft.letters import ack, append, heartbeat_reply, refusal
from tests.node.raft.lone import Lone, lone_leader


def make_leader(voters: int = 3, log: tuple[int, ...] = (), **config: int) -> Cluster:
    """Node 1 leads term 1 (or the log's next), its empty batch committed everywhere."""
    cluster = Cluster(voters, **config)
    for number in cluster.nodes:
        cluster.preload(number, log)
    cluster.elect(1)
    cluster.heartbeat(1)
    return cluster


def progress_of(node: Node, peer: int = 2) -> Progress:
    return node.leadership.progress[NodeId(peer)]


def appends(messages: list[Message], to: int = 2) -> list[Append]:
    return [message for message in messages if isinstance(message, Append) and message.to == to]


def state_of(cluster: Cluster, peer: int) -> ProgressState:
    return progress_of(cluster.nodes[1], peer).state


# ---- commit (Raft §5.3, §5.4.2) ----------------------------------------------------------------


def test_an_entry_commits_on_a_majority_of_disks():
    """Raft §5.3."""
    lone = lone_leader(5)
    lone.propose()
    lone.sync()
    lone.step(ack((2, 1), 1, 2))
    assert lone.core.commit == 1
    lone.step(ack((3, 1), 1, 2))
    assert lone.core.commit == 2


# ---- refusals and probes (Raft §5.3) -------------------------------------------------------------


def test_a_refusal_of_what_was_acknowledged_is_an_old_one():
    lone = lone_leader(log=(1, 1, 1))
    for prev in (0, 3, 4):
        assert appends(lone.step(refusal((2, 1), 2, prev))) == []
    assert progress_of(lone).state is ProgressState.REPLICATE


def test_a_hint_beyond_the_refused_place_is_not_followed():
    """A peer's mistake may cost a probe, never the node: 4 lies within a batch."""
    lone = Lone(3, [make_batch(1, 1), make_batch(1, 2, count=3)])
    lone.lead()
    sent = lone.step(refusal((2, 1), 2, 4, (99, 99)))
    assert [m.prev_index for m in appends(sent)] == [1]


@pytest.mark.parametrize("prev", [0, 1, 2, 9])
def test_a_stale_refusal_changes_nothing_while_probing(prev):
    """Only the answer to the outstanding probe counts."""
    lone = Lone(3, make_log([1, 1, 1]))
    lone.lead()
    assert appends(lone.step(refusal((2, 1), 2, prev))) == []
    assert progress_of(lone).next == 4


def test_an_ack_beyond_the_leaders_log_is_ignored():
    lone = lone_leader()
    lone.step(ack((2, 1), 1, 99))
    assert (lone.core.commit, progress_of(lone).match) == (1, 1)


def test_replies_to_a_former_leader_are_ignored():
    cluster = make_leader()
    core = cluster.core(2)
    core.step(ack((3, 2), 1, 1), cluster.now)
    core.step(heartbeat_reply((3, 2), 1, 5), cluster.now)
    assert not core.has_ready()


def test_while_probing_one_append_is_under_way():
    """Raft §5.3 as in etcd's tracker."""
    lone = lone_leader()
    for _ in range(3):
        lone.propose()
    sent = lone.step(refusal((2, 1), 1, 3, (1, 1)))  # the Append behind 1 was lost
    assert [(m.prev_index, len(m.batches)) for m in appends(sent)] == [(1, 3)]
    assert progress_of(lone).state is ProgressState.PROBE
    assert appends(lone.step(refusal((2, 1), 1, 2, (1, 1)))) == [], "refused with the first"
    assert appends(lone.propose()) == []
    assert appends(lone.turn()) == []
    sent = lone.step(ack((2, 1), 1, 4))
    assert [(m.prev_index, len(m.batches)) for m in appends(sent)] == [(4, 1)]


def test_a_probe_is_repeated_at_a_heartbeat_reply():
    """The probe or its answer was lost."""
    lone = lone_leader()
    lone.propose()
    first = lone.step(refusal((2, 1), 1, 2, (1, 1)))
    lone.now += lone.config.heartbeat_ns
    again = lone.step(heartbeat_reply((2, 1), 1, commit=1))
    assert appends(again) == appends(first) != []


@pytest.mark.parametrize("state", [ProgressState.PROBE, ProgressState.REPLICATE])
def test_heartbeat_replies_in_quick_succession_repeat_nothing(state):
    """Read rounds bring a reply per turn; a probe may carry a megabyte each time."""
    lone = lone_leader()
    lone.propose()
    if state is ProgressState.PROBE:
        lone.step(refusal((2, 1), 1, 2, (1, 1)))
    assert progress_of(lone).state is state
    repeated = []
    for _ in range(3):
        lone.now += lone.config.heartbeat_ns
        sent = []
        for _ in range(10):
            lone.now += 1
            sent += lone.step(heartbeat_reply((2, 1), 1))
        repeated.append(len(appends(sent)))
    assert max(repeated) == 1
    assert sum(repeated) >= 2, "but it is repeated"


def test_a_lost_append_is_found_by_the_next_append():
    """Raft §5.3: what follows a gap is refused, and the leader goes back."""
    cluster = make_leader()
    cluster.propose(1, "a")
    cluster.drop(to=2, kind=Append)
    cluster.propose(1, "b")
    cluster.settle()
    cluster.heartbeat(1)
    assert cluster.core(2).log.batches == cluster.core(1).log.batches


def test_a_lost_ack_is_found_at_heartbeats():
    cluster = make_leader()
    cluster.isolate(3)
    cluster.propose(1, "a")
    cluster.deliver(*cluster.between(to=2))
    cluster.persist(1)
    cluster.persist(2)
    assert cluster.drop(sender=2, kind=AppendReply)
    cluster.heartbeat(1)
    cluster.heartbeat(1)
    assert cluster.core(1).commit == 2


def test_a_full_window_reopens_after_everything_in_it_was_lost():
    """A heartbeat reply frees exactly one probe, and the answer the rest."""
    cluster = make_leader(3, window_messages_max=3)
    for number in range(6):
        cluster.propose(1, str(number))
    assert len(cluster.drop(to=2, kind=Append)) == 3
    cluster.settle()
    cluster.heartbeat(1)
    cluster.heartbeat(1)
    assert cluster.core(2).log.last_index == 7


def test_the_window_bounds_small_batches_in_flight():
    """Otherwise one turn sends a whole log of single writes to a new node, and heartbeats wait."""
    lone = lone_leader(window_messages_max=2)
    for _ in range(100):
        lone.propose()
    freed = lone.step(ack((2, 1), 1, 3))
    assert [len(message.batches) for message in appends(freed)] == [16, 16]


def test_the_window_bounds_bytes_in_flight():
    window = 2 * BATCH_BYTES
    lone = lone_leader(window_bytes_max=window, message_bytes_max=window)
    sent = [appends(lone.propose()) for _ in range(4)]
    assert [len(part) for part in sent] == [1, 1, 0, 0]
    freed = lone.step(ack((2, 1), 1, 2))
    assert [(m.prev_index, len(m.batches)) for m in appends(freed)] == [(3, 2)]


def test_appends_are_packed_with_whole_batches_up_to_their_size():
    lone = lone_leader(message_bytes_max=2 * BATCH_BYTES + 50)
    for index in range(2, 7):
        lone.core.propose(make_batch(1, index))
    sent = appends(lone.turn())
    assert [(m.prev_index, len(m.batches)) for m in sent] == [(1, 2), (3, 2), (5, 1)]


def test_a_batch_larger_than_a_message_travels_alone():
    lone = lone_leader(message_bytes_max=BATCH_BYTES // 2)
    for index in (2, 3):
        lone.core.propose(make_batch(1, index))
    assert [len(m.batches) for m in appends(lone.turn())] == [1, 1]


# ---- compacted entries -----------------------------------------------------------------------------


def test_a_follower_that_needs_compacted_entries_is_not_sent_any():
    """Until snapshots exist it waits; the leader neither loops nor fails (etcd-io/raft#31)."""
    cluster = make_leader()
    cluster.isolate(3)
    for _ in range(3):
        cluster.propose(1)
        cluster.settle()
    core = cluster.core(1)
    core.log.compact(Index(3))
    cluster.heal()
    for _ in range(3):
        cluster.heartbeat(1)
    assert state_of(cluster, 3) is ProgressState.COMPACTED
    cluster.now += core.config.heartbeat_ns
    assert appends(cluster.step(heartbeat_reply((3, 1), 1)), to=3) == []
    cluster.propose(1)
    cluster.settle()
    assert core.commit == 5, "the others are served"


def test_a_refusal_may_show_that_entries_are_gone():
    lone = Lone(3, make_log([1, 1, 1]))
    lone.step(append((2, 1), 1, (3, 1), commit=3))
    lone.core.log.compact(Index(2))
    lone.sync()
    lone.lead()
    assert appends(lone.step(refusal((2, 1), 2, 3, (0, 0)))) == []
    assert progress_of(lone).state is ProgressState.COMPACTED
    lone.step(ack((2, 1), 2, 3))  # as after a snapshot
    assert progress_of(lone).state is ProgressState.REPLICATE


def test_compaction_may_overtake_a_probe():
    """Its next place is gone when the repeat is due."""
    lone = Lone(3)
    lone.lead()
    lone.sync()
    lone.step(ack((3, 1), 1, 1))
    lone.core.log.compact(Index(1))
    lone.now += lone.config.heartbeat_ns
    assert appends(lone.step(heartbeat_reply((2, 1), 1))) == []
    assert progress_of(lone).state is ProgressState.COMPACTED


# ---- budgets ---------------------------------------------------------------------------------------


def test_a_leader_has_a_budget_of_uncommitted_bytes():
    """Refused above it, given back by commits."""
    lone = lone_leader(uncommitted_bytes_max=3 * BATCH_BYTES)
    core = lone.core
    for _ in range(3):
        assert core.accepts(BATCH_BYTES)
        lone.propose()
    assert core.uncommitted_bytes == 3 * BATCH_BYTES
    assert not core.accepts(1)
    lone.sync()
    lone.step(ack((2, 1), 1, 3))
    assert core.uncommitted_bytes == BATCH_BYTES
    assert core.accepts(2 * BATCH_BYTES)
    assert not core.accepts(2 * BATCH_BYTES + 1)


def test_a_new_leader_takes_over_the_uncommitted_bytes_and_its_empty_batch_always_fits():
    cluster = Cluster(3, uncommitted_bytes_max=BATCH_BYTES)
    cluster.preload(1, [1, 1, 1])
    cluster.isolate(3)
    cluster.elect_without_replication(1)
    core = cluster.core(1)
    assert core.uncommitted_bytes == 4 * BATCH_BYTES
    cluster.heartbeat(1)
    assert core.uncommitted_bytes == 0


def test_the_budget_ends_with_the_leadership():
    cluster = make_leader()
    cluster.isolate(1)
    cluster.propose(1)
    core = cluster.core(1)
    core.step(append((2, 1), 9, (1, 1)), cluster.now)
    assert core.uncommitted_bytes == 0
    assert not core.accepts(0)
    core.step(append((2, 1), 9, (2, 1), commit=2), cluster.now)
    assert core.uncommitted_bytes == 0, "a follower's commits refund nothing"


def test_only_a_leader_appends():
    """Refused loudly, never lost silently."""
    core: Core = Cluster(3).core(1)
    assert not core.accepts(0)
    with pytest.raises(AssertionError, match="only a leader"):
        core.propose(make_batch(0, 1))


def test_a_proposal_is_built_for_the_leaders_term_and_next_index():
    core = make_leader().core(1)
    with pytest.raises(AssertionError):
        core.propose(make_batch(2, 2))
    with pytest.raises(AssertionError):
        core.propose(make_batch(core.term, 3))


def test_a_deposed_and_re_elected_leader_believes_its_disk_about_the_same_entries():
    """A completion of an earlier term is true as long as nothing was cut."""
    cluster = make_leader()
    cluster.propose(1, "a")
    cluster.network.clear()
    core = cluster.core(1)
    core.step(ack((3, 1), 2, 0), cluster.now)
    assert (core.role, core.term) == (Role.FOLLOWER, 2)
    cluster.turn(1)
    cluster.persist(1)
    assert core.durable_index == 2
    cluster.elect(1)
    cluster.heartbeat(1)
    assert core.commit == 3
    assert core.log.term_at(3) == Term(3)


def test_heartbeats_leave_at_their_interval():
    cluster = make_leader()
    core = cluster.core(1)
    start = cluster.now
    beats = []
    while cluster.now < start + 1000 * MS:
        sent = cluster.at_deadline(1)
        if any(isinstance(message, Heartbeat) for message in sent):
            beats.append(cluster.now)
        cluster.settle()
    gaps = {later - earlier for earlier, later in pairwise(beats)}
    assert gaps == {core.config.heartbeat_ns}


@pytest.mark.parametrize("writes", [0, 2], ids=["idle", "busy"])
def test_a_follower_that_returns_with_a_shorter_log_gets_the_entries_again(writes, monkeypatch):
    """An operator has accepted the loss, after `wal repair` or with an older copy of the directory."""
    cluster = Cluster(3)
    cluster.elect(1)
    for word in "abc":
        cluster.propose(1, word)
        cluster.settle()
    with monkeypatch.context() as lost:
        lost.setattr(cluster, "check", lambda: None)  # for a while, the leader's `match` is untrue
        del cluster.nodes[2].disk.batches[2:]
        cluster.crash(2)
        for _ in range(writes):
            cluster.propose(1, "later")
        cluster.run(500 * MS)
    assert cluster.nodes[2].disk.batches == cluster.nodes[1].disk.batches
    assert cluster.core(2).commit == cluster.core(1).commit == 4 + writes
    assert cluster.core(1).role is Role.LEADER
    cluster.check()
