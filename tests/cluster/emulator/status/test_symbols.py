"""Raft has three roles. Any other state of a running node is a note beside its role."""

import pytest

from cluster.emulator.status.symbols import (
    OBSTACLES,
    PROCESSES,
    ROLES,
    RUNNING,
    Standing,
    votes_needed,
)


@pytest.mark.parametrize(
    ("standing", "role", "note"),
    [
        (ROLES["leader"], "LEADER", ""),
        (ROLES["pre_candidate"], "CANDIDATE", "pre-vote"),
        (Standing("▲", "DEPOSED", "warn"), "leader", "deposed"),
        (Standing("○", "DISK FULL", "warn"), "follower", "disk full"),
        *((x, "follower", x.word.lower()) for x in OBSTACLES.values() if x.sign),
        *((x, x.word, "") for x in (RUNNING, *PROCESSES.values())),
    ],
)
def test_a_state_is_a_role_and_a_note(standing, role, note):
    assert (standing.role, standing.note) == (role, note)


def test_votes_are_told_in_as_many_words_as_fit():
    texts = [votes_needed(1, 2, room) for room in (19, 18, 13, 11)]
    assert texts == ["has 1 vote, needs 2", "has 1, needs 2", "1 of 2 votes", "1 of 2"]
