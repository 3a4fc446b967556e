"""Every way in which a node can change its role (Raft figure 4, with PreVote and leadership transfer).

    follower ──▶ pre-candidate ──▶ candidate ──▶ leader         and from each role back to follower
        ╰──────── leadership transfer ───▲

A pre-candidate can also still win the term in which it was a candidate.

A node starts as a follower. After that, only `all_roles.change_role` sets the role. Its caller names the
event, and `TRANSITIONS` gives the new role. An event in a role that its row does not list is a bug,
and fails an assertion: for example, a leader that hears another leader of its own term.

docs/explanation/raft.md shows this table, and a test keeps the two equal.
"""

from enum import StrEnum
from typing import Final, NamedTuple

from node.raft.types import Role


class Event(StrEnum):
    """What makes a node change its role, or begin the same role again."""

    ELECTION_TIMEOUT = "its election timer expires"
    PRE_VOTE_WON = "a quorum grants its pre-vote"
    VOTE_WON = "a quorum votes for it, and its own vote is durable"
    CAMPAIGN_LOST = "so many voters refuse that it cannot win"
    LEADER_HEARD = "it hears from another node that leads its term"
    LATER_TERM = "it learns of a later term"
    STEP_DOWN = "it loses its quorum, resigns, or must campaign again"
    TAKE_OVER = "the leadership is transferred to it, or it has stepped down to campaign again"


class Transition(NamedTuple):
    """The roles in which an event can happen, and the role after it."""

    before: tuple[Role, ...]
    after: Role


_FOLLOWER, _PRE_CANDIDATE = Role.FOLLOWER, Role.PRE_CANDIDATE
_CANDIDATE, _LEADER = Role.CANDIDATE, Role.LEADER

TRANSITIONS: Final[dict[Event, Transition]] = {
    Event.ELECTION_TIMEOUT: Transition((_FOLLOWER, _PRE_CANDIDATE, _CANDIDATE), _PRE_CANDIDATE),
    Event.PRE_VOTE_WON:     Transition((_PRE_CANDIDATE,), _CANDIDATE),
    Event.TAKE_OVER:        Transition((_FOLLOWER,), _CANDIDATE),
    Event.VOTE_WON:         Transition((_PRE_CANDIDATE, _CANDIDATE), _LEADER),
    Event.CAMPAIGN_LOST:    Transition((_PRE_CANDIDATE, _CANDIDATE), _FOLLOWER),
    Event.LEADER_HEARD:     Transition((_FOLLOWER, _PRE_CANDIDATE, _CANDIDATE), _FOLLOWER),
    Event.LATER_TERM:       Transition((_FOLLOWER, _PRE_CANDIDATE, _CANDIDATE, _LEADER), _FOLLOWER),
    Event.STEP_DOWN:        Transition((_LEADER,), _FOLLOWER),
}  # fmt: skip
