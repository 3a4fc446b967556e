"""The rules of Kafka's classic group protocol, with a clock that the test moves."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from kafka import errors

from cluster.client.types import IndefiniteError
from cluster.common.files.copies import CopyTable, Entry, Incarnation, ServiceFiles
from cluster.services.kafka.membership import Caller, Group, Profile, Roster
from cluster.services.kafka.shortcuts import ServiceShortcuts
from cluster.services.kafka.wire import CodeError

SESSION_S, REBALANCE_S = 30, 10


def profile(instance=None, protocols=("range",), incarnation=None):
    return Profile(
        "client", dict.fromkeys(protocols, b""), SESSION_S, REBALANCE_S, instance, incarnation
    )


def shortcuts(tmp_path, *running, skips_waits=True):
    files = ServiceFiles(tmp_path)
    files.publish(CopyTable(tuple(Entry(incarnation, 0) for incarnation in running), skips_waits))
    return ServiceShortcuts(files)


class Desk:
    """A stable group in generation 1, with the leader `a` and the static member `b`; and its storage."""

    def __init__(self, threads):
        members = {"a": (profile(), b"A"), "b": (profile("B"), b"B")}
        self.roster, self.now, self.has_quorum = (
            Roster(1, "consumer", "range", "a", members),
            0,
            True,
        )
        self.group, self._threads = Group(self, self.roster, lambda: self.now), threads

    def advance(self, _members):
        return self.group.generation + 1

    def store(self, roster):
        if not self.has_quorum:
            raise IndefiniteError("no quorum")
        self.roster = roster

    def do(self, method, *arguments):
        with self.group.changed:
            return getattr(self.group, method)(*arguments)

    def refusal(self, method, *arguments):
        with pytest.raises(CodeError) as raised:
            self.do(method, *arguments)
        return raised.value.kind

    def joining(self, name, own):
        future = self._threads.submit(self.do, "join", name, own, "consumer")
        members = self.group.members
        with self.group.changed:
            assert self.group.changed.wait_for(
                lambda: name in members and members[name].waiting, 30
            )
        return future


@pytest.fixture
def desk():
    with ThreadPoolExecutor() as threads:
        yield (made := Desk(threads))
        made.do("close")


def test_a_static_member_takes_its_place_again_and_fences_its_former_self(desk):
    desk.do("invite", "b2")
    assert desk.do("join", "b2", profile("B"), "consumer") == "b"
    assert desk.do("sync", Caller("b2", "B", 1), {}) == b"B"
    assert desk.refusal("check", Caller("b", "B", 1)) is errors.FencedInstanceIdError
    assert desk.refusal("join", "b", profile("B"), "consumer") is errors.FencedInstanceIdError
    assert list(desk.roster.members) == ["a", "b2"]


def test_a_static_member_keeps_its_id_if_the_new_one_cannot_be_stored(desk):
    desk.has_quorum = False
    desk.do("invite", "b2")
    with pytest.raises(IndefiniteError):
        desk.do("join", "b2", profile("B"), "consumer")
    assert desk.do("check", Caller("b", "B", 1)).assignment == b"B"


def test_an_administrator_removes_a_static_member_by_its_instance(desk):
    assert desk.refusal("leave", "", "C") is errors.UnknownMemberIdError
    assert desk.refusal("leave", "a", "B") is errors.FencedInstanceIdError
    desk.do("leave", "", "B")
    assert (list(desk.group.members), desk.group.state) == (["a"], "PreparingRebalance")
    assert desk.refusal("join", "b", profile(), "consumer") is errors.UnknownMemberIdError


def test_an_unchanged_follower_joins_without_a_rebalance_but_the_leader_does_not(desk):
    desk.do("join", "b", profile("B"), "consumer")
    assert desk.group.state == "Stable"
    desk.joining("a", profile())
    assert desk.group.state == "PreparingRebalance"


def test_a_late_member_is_removed_unless_it_is_static(desk):
    desk.do("invite", "c")
    joined = desk.joining("c", profile())
    assert desk.do("expire") == REBALANCE_S
    desk.now = REBALANCE_S
    desk.do("expire")
    joined.result(30)
    assert (list(desk.group.members), desk.group.leader) == (["b", "c"], "c")


def test_a_leader_that_only_sends_heartbeats_does_not_block_the_group(desk):
    joined = desk.joining("a", profile())
    desk.do("join", "b", profile("B"), "consumer")
    joined.result(30)
    desk.now = REBALANCE_S
    desk.do("check", Caller("a", None, 2))
    desk.do("expire")
    assert "a" not in desk.group.members


def test_the_silence_of_the_coordinator_does_not_count_against_the_members(desk):
    desk.now = 100
    desk.do("excuse", 90)
    assert desk.do("expire") == 90 + SESSION_S
    desk.now = 90 + SESSION_S
    desk.do("expire")
    assert desk.group.state == "Empty"


def test_a_waiting_member_is_sent_to_the_next_coordinator(desk):
    joined = desk.joining("a", profile())
    desk.do("close")
    assert joined.exception(30).kind is errors.NotCoordinatorError


def test_a_member_of_another_generation_is_refused(desk):
    assert desk.refusal("check", Caller("a", None, 0)) is errors.IllegalGenerationError
    assert desk.refusal("sync", Caller("a", None, 2), {}) is errors.IllegalGenerationError


def test_a_member_hears_of_a_rebalance_but_may_still_commit(desk):
    desk.do("prepare")
    caller = Caller("a", None, 1)
    assert desk.refusal("check", caller, "PreparingRebalance") is errors.RebalanceInProgressError
    assert desk.do("check", caller, "CompletingRebalance").assignment == b"A"


@pytest.mark.parametrize(("protocol", "kind"), [("sticky", "consumer"), ("range", "connect")])
def test_a_member_needs_a_protocol_that_the_others_know(desk, protocol, kind):
    desk.do("invite", "b2")
    refusal = desk.refusal("join", "b2", profile("B", [protocol]), kind)
    assert refusal is errors.InconsistentGroupProtocolError


def test_a_static_member_that_restarts_during_a_rebalance_takes_part_in_it(desk):
    joined = desk.joining("a", profile())
    desk.do("invite", "b2")
    assert desk.do("join", "b2", profile("B"), "consumer") is None
    joined.result(30)
    assert (list(desk.group.members), desk.group.generation) == (["a", "b2"], 2)


def test_moves_of_the_coordinator_renew_only_the_sessions_of_members_that_were_heard(desk):
    for _ in range(3):
        assert list(desk.group.members) == ["a", "b"]
        desk.now += SESSION_S / 3
        desk.do("check", Caller("b", "B", 1))
        silences = desk.do("silences")
        desk.now += 100  # without a coordinator, no session runs
        desk.group = Group(desk, desk.roster, lambda: desk.now)
        desk.do("inherit", silences)
        desk.do("expire")
    assert list(desk.group.members) == ["b"]
    assert desk.do("silences") == {"a": SESSION_S, "b": 0}, "the stored roster still has both"
    desk.do("join", "b", profile("B"), "consumer")
    assert desk.do("silences") == {}


@pytest.mark.parametrize("ends", [[3], [3, 6], [3, 6, 9, REBALANCE_S]])
def test_a_new_group_repeats_its_initial_delay_while_members_come(desk, ends):
    desk.group = Group(desk, Roster(), lambda: desk.now, initial_delay_s=3)
    desk.do("invite", "a")
    joined = desk.joining("a", profile())
    for end in ends:
        if end != ends[-1] or end == REBALANCE_S:
            desk.do("invite", f"before {end}")
            desk.joining(f"before {end}", profile())
        assert (desk.do("expire"), desk.group.generation) == (end, 0)
        desk.now = end
        desk.do("expire")
    joined.result(30)
    assert desk.group.generation == 1


@pytest.mark.parametrize(("is_explored", "gone"), [(True, {"dead"}), (False, set())])
def test_an_exploration_does_not_wait_for_the_session_of_a_dead_copy(
    desk, tmp_path, is_explored, gone
):
    profiles = {
        "dead": profile(incarnation=Incarnation(1, 1)),
        "static": profile("S", incarnation=Incarnation(1, 1)),
        "alive": profile(incarnation=Incarnation(2, 2)),
        "of the test": profile(),
    }
    roster = Roster(1, "consumer", "range", "dead", {x: (y, b"") for x, y in profiles.items()})
    known = shortcuts(tmp_path, Incarnation(1, 3), Incarnation(2, 2), skips_waits=is_explored)
    desk.group = Group(desk, roster, lambda: desk.now, shortcuts=known)
    desk.do("expire")
    assert profiles.keys() - desk.group.members.keys() == gone


def test_a_new_group_waits_only_until_every_copy_has_joined(desk, tmp_path):
    known = shortcuts(tmp_path, Incarnation(1, 1), Incarnation(2, 2))
    desk.group = Group(desk, Roster(), lambda: desk.now, initial_delay_s=3, shortcuts=known)
    for name in "ab":
        desk.do("invite", name)
    first = desk.joining("a", profile(incarnation=Incarnation(1, 1)))
    assert desk.group.generation == 0
    desk.do("join", "b", profile(incarnation=Incarnation(2, 2)), "consumer")
    first.result(30)
    assert (desk.group.generation, desk.now) == (1, 0)
