"""Who counts as alive: append progress in CheckQuorum, and the leader's own stalled disk."""

import pytest

from node.raft.progress import Progress
from node.raft.types import Index, Role
from tests.node.raft.kit import MS, Cluster
from tests.node.raft.letters import ack, heartbeat_reply, refusal
from tests.node.raft.lone import Lone, lone_leader


def make(match: int, sends: tuple[int, ...] = ()) -> Progress:
    """A replicating follower that acknowledged `match`; the check before now is done."""
    progress = Progress(Index(match + 1))
    progress.acknowledged(Index(match))
    for last in sends:
        progress.sent(Index(last), 10)
    progress.count_check()
    return progress


def check(progress: Progress, received: int = 0, *, answered: bool = False) -> bool:
    """Judge a period in which heartbeats were answered and entries up to `received` had arrived."""
    progress.silent_checks = 0
    progress.is_fed |= answered
    progress.has_received(max(progress.received, Index(received)))
    is_alive = progress.is_alive
    progress.count_check()
    return is_alive


def test_only_its_heartbeats_keep_an_idle_follower_alive():
    progress = make(4)
    assert all(check(progress) for _ in range(5))
    assert not progress.is_alive
    assert check(progress)


def test_heartbeats_alone_do_not_while_appends_do_not_arrive():
    progress = make(4, sends=(6,))
    assert not check(progress)
    assert check(progress, 6)


def test_what_was_sent_since_the_last_check_is_not_expected_yet():
    progress = make(4)
    progress.sent(Index(6), 10)
    assert check(progress), "it had no time to arrive"
    assert not check(progress)


def test_an_entry_that_arrived_counts_though_it_is_not_durable():
    progress = make(4, sends=(6,))
    assert check(progress, 6)
    assert progress.match == 4
    assert all(check(progress, 6) for _ in range(5)), "a disk may take long"


def test_a_full_window_that_moves_slowly_is_alive():
    progress = make(4, sends=tuple(range(5, 69)))
    assert not progress.may_send(64, 1 << 20)
    assert all(check(progress, received) for received in range(5, 12))
    assert not check(progress, 11), "now it stands"


def test_an_answer_to_an_append_counts_either_way():
    progress = make(4, sends=(6,))
    assert check(progress, answered=True)
    assert not check(progress)


def test_an_old_answer_does_not_count_twice():
    progress = make(4, sends=(6, 7, 8))
    assert check(progress, 5)
    assert not check(progress, 5)


def test_a_probe_is_expected_to_be_answered():
    progress = Progress(Index(5))
    assert check(progress), "nothing was sent"
    progress.sent(Index(9), 10)
    assert check(progress)
    assert not check(progress), "it was sent before the last check"
    assert check(progress, answered=True)
    assert not check(progress), "the next one is expected too"


def test_a_follower_that_needs_a_snapshot_is_alive_by_its_heartbeats():
    progress = make(4, sends=(6,))
    progress.compacted()
    check(progress)
    assert all(check(progress) for _ in range(3))
    assert not progress.is_alive


# ---- whole leaders -------------------------------------------------------------------------------


def leads(lone: Lone) -> bool:
    return lone.core.role is Role.LEADER


def pass_check(lone: Lone, *peers: int, received: int = 1) -> bool:
    """Let a check go by in which `peers` answer heartbeats; tell whether it still leads."""
    for peer in peers:
        lone.step(heartbeat_reply((peer, 1), 1, 0, 1, received=received))
    lone.now = lone.leadership.quorum_check.at
    lone.policy.tick(lone.now)
    lone.turn()
    return leads(lone)


def test_a_leader_whose_appends_do_not_arrive_steps_down_though_heartbeats_are_answered():
    """Votes and heartbeats have a lane of their own: it would lead for ever and commit nothing."""
    lone = lone_leader()
    assert pass_check(lone, 2, 3)
    lone.propose()
    lone.sync()
    checks = 1
    while pass_check(lone, 2, 3):
        checks += 1
        assert checks < 5
    assert checks >= 2, "they had time"
    assert lone.core.cause.reason.name == "NO_PROGRESS"


def test_a_leader_whose_followers_have_slow_disks_leads_on():
    lone = lone_leader()
    lone.propose()
    lone.sync()
    assert all(pass_check(lone, 2, 3, received=2) for _ in range(10))
    assert lone.core.commit == 1


def test_what_followers_had_received_before_their_restart_does_not_keep_the_leader():
    """On a full disk they restart to drop an entry, and then refuse to take it again."""
    lone = lone_leader()
    lone.propose()
    lone.sync()
    assert pass_check(lone, 2, 3, received=2)
    lone.step(refusal((2, 1), 1, 2, (1, 1)), refusal((3, 1), 1, 2, (1, 1)))
    assert not all(pass_check(lone, 2, 3, received=1) for _ in range(5))
    assert lone.core.cause.reason.name == "NO_PROGRESS"


def test_one_follower_with_entries_arriving_is_a_quorum_of_three():
    lone = lone_leader()
    lone.propose()
    lone.sync()
    for _ in range(6):
        lone.step(heartbeat_reply((2, 1), 1, 0, 1, received=2))
        assert pass_check(lone, 3)


@pytest.mark.parametrize("answer", [refusal((2, 1), 1, 1), ack((2, 1), 1, 1)])
def test_followers_that_answer_appends_keep_the_lead_while_they_catch_up(answer):
    lone = lone_leader()
    lone.propose()
    lone.sync()
    for _ in range(6):
        lone.step(answer)
        assert pass_check(lone, 2, 3)


# ---- the leader's own disk -----------------------------------------------------------------------


def stall(voters: int, *synced: int, ns: int = 300 * MS) -> Lone:
    """The leader's disk hangs with an entry that these peers have synced; time passes."""
    lone = lone_leader(voters)
    lone.propose()
    started = lone.now
    for peer in synced:
        lone.step(ack((peer, 1), 1, 2))
    run(lone, started + ns)
    return lone


def run(lone: Lone, until: int) -> None:
    """Let heartbeats go by, all answered; the clock ends there."""
    core = lone.core
    while core.role is Role.LEADER and core.next_deadline <= until:
        lone.now = core.next_deadline
        for peer in core.peers:
            core.step(heartbeat_reply((peer, 1), 1, 0, 1, received=core.log.last_index), lone.now)
        lone.policy.tick(lone.now)
        lone.turn()
    lone.now = until


@pytest.mark.parametrize(
    ("voters", "synced", "leads"),
    [
        (3, (2, 3), False),
        (3, (2,), True),
        (5, (2, 3, 4), False),
        (5, (2, 3), True),
        (5, (), True),
    ],
)
def test_a_leader_whose_disk_hangs_steps_down_for_a_quorum_of_better_disks(voters, synced, leads):
    """They could commit without it; fewer could not, and share the stall."""
    lone = stall(voters, *synced, ns=400 * MS)
    assert (lone.core.role is Role.LEADER) == leads
    assert lone.policy.shared_stalls == (1 if leads else 0)
    assert lone.core.term == 1


def test_a_stall_shorter_than_the_longest_timeout_is_ignored():
    lone = stall(3, 2, 3, ns=299 * MS)
    assert (lone.core.role, lone.policy.shared_stalls) == (Role.LEADER, 0)
    lone.sync()
    run(lone, lone.now + 1000 * MS)
    assert (lone.core.role, lone.policy.shared_stalls) == (Role.LEADER, 0)


def test_a_stretched_timeout_gives_a_disk_more_time():
    lone = lone_leader()
    lone.core.timeouts = type(lone.core.timeouts)(500 * MS, 1000 * MS)
    lone.propose()
    started = lone.now
    for peer in (2, 3):
        lone.step(ack((peer, 1), 1, 2))
    run(lone, started + 999 * MS)
    assert leads(lone)
    run(lone, started + 1100 * MS)
    assert not leads(lone)


def test_a_shared_stall_is_counted_once_however_long_it_lasts():
    lone = stall(3, ns=3000 * MS)
    assert (lone.core.role, lone.policy.shared_stalls) == (Role.LEADER, 1)
    lone.sync()
    lone.propose()
    run(lone, lone.now + 1000 * MS)
    assert lone.policy.shared_stalls == 2, "another one"


def test_a_shared_stall_that_the_others_overcome_ends_the_lead():
    lone = stall(3, ns=1000 * MS)
    assert leads(lone)
    for peer in (2, 3):
        lone.step(ack((peer, 1), 1, 2))
    run(lone, lone.now + 400 * MS)
    assert not leads(lone)


@pytest.mark.parametrize("shared_ms", [280, 1000])
def test_a_leader_stays_if_its_disk_leaves_a_shared_stall_a_moment_after_the_others(shared_ms):
    """On one disk, one of the nodes has to be the last."""
    lone = stall(3, ns=shared_ms * MS)
    for peer in (2, 3):
        lone.step(ack((peer, 1), 1, 2))
    run(lone, lone.now + 100 * MS)
    lone.sync()
    assert leads(lone)


@pytest.mark.parametrize("ahead_ms", [0, 150])
def test_a_leader_stays_if_the_others_enter_a_shared_stall_one_entry_later(ahead_ms):
    lone = stall(3, 2, 3, ns=ahead_ms * MS)
    lone.propose()
    run(lone, lone.now + 3000 * MS)
    assert (lone.core.role, lone.policy.shared_stalls) == (Role.LEADER, 1)
    for peer in (2, 3):
        lone.step(ack((peer, 1), 1, 3))
    run(lone, lone.now + 100 * MS)
    assert leads(lone), "its disk may be the last to leave the stall"
    run(lone, lone.now + 300 * MS)
    assert not leads(lone)


def test_a_disk_that_hangs_gives_way_to_slow_ones_that_always_have_a_backlog():
    lone = lone_leader()
    for number in range(2, 22):
        if leads(lone):
            lone.propose()
            for peer in (2, 3):
                lone.step(ack((peer, 1), 1, max(1, number - 2)))
            run(lone, lone.now + 100 * MS)
    assert not leads(lone)


def test_later_unsynced_entries_do_not_excuse_the_oldest():
    lone = stall(3, 2, 3, ns=280 * MS)
    lone.propose()
    run(lone, lone.now + 120 * MS)
    assert (lone.core.role, lone.policy.shared_stalls) == (Role.FOLLOWER, 0)


def test_the_oldest_entry_that_waits_is_what_counts():
    """A disk that is always behind, but works, is no stall."""
    lone = lone_leader()
    for number in range(2, 30):
        lone.propose()
        for peer in (2, 3):
            lone.step(ack((peer, 1), 1, number))
        run(lone, lone.now + 100 * MS)
        if len(lone.in_flight) > 2:
            lone.persist(lone.now)
    assert (lone.core.role, lone.policy.shared_stalls) == (Role.LEADER, 0)
    run(lone, lone.now + 400 * MS)
    assert lone.core.role is Role.FOLLOWER, "now it hangs"


def test_a_group_goes_on_without_a_leader_whose_disk_hangs():
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(1)
    until = cluster.now + 2000 * MS
    while cluster.now < until and cluster.leader() in (None, 1):
        number = min(cluster.nodes, key=lambda n: cluster.nodes[n].next_deadline)
        cluster.at_deadline(number)
        for _ in range(6):
            for other in cluster.nodes:
                if waiting := cluster.between(to=other):
                    cluster.deliver(*waiting)
                if other != 1:
                    cluster.persist(other)
    assert cluster.leader() in (2, 3)
    assert cluster.core(1).role is not Role.LEADER
