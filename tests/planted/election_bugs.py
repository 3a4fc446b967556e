"""Bugs of elections and membership changes, which the searches in `tests/node/raft` must find.

Each is a context manager, as in `raft_bugs`. All but the last one cause an outage and lose no write.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from unittest.mock import patch

from node.policy import members
from node.policy.state import Peer
from node.raft import candidate, follower, leader
from node.raft.messages import Message, VoteReply
from node.raft.ready import Outbox
from node.raft.replication import Leadership
from node.raft.state import State
from node.raft.types import Batch, LogStart, Membership, Role


def _ignores_blocked_campaigns(
    is_affected: Callable[[State], bool],
) -> AbstractContextManager[object]:
    original = State.may_campaign.fget

    def planted(self: State) -> bool:
        if is_affected(self):
            self.blocked_campaigns = 0
        return original(self)

    return patch.object(State, "may_campaign", property(planted))


def removed_node_never_campaigns() -> AbstractContextManager[object]:
    """A node whose log has only its removal does not campaign, although it refuses all candidates."""
    return _ignores_blocked_campaigns(
        lambda state: state.config.node not in state.membership.members
    )


def learner_never_campaigns() -> AbstractContextManager[object]:
    """A learner with the newest log does not campaign, although it refuses all candidates."""
    return _ignores_blocked_campaigns(lambda state: state.config.node in state.membership.learners)


def dead_learner_is_promoted() -> AbstractContextManager[object]:
    """A learner that has once caught up becomes a voter, even if it has died since."""
    original = members.promote

    def planted(state) -> None:
        with patch.object(Peer, "works", new=True):
            original(state)

    return patch.object(members, "promote", planted)


def joint_step_needs_dead_nodes() -> AbstractContextManager[object]:
    """A leader begins a joint membership in which the working nodes are no quorum."""
    return patch.object(members, "is_quorum", lambda *_: True)


def read_is_forgotten() -> AbstractContextManager[object]:
    """A leader that becomes the only voter still waits for a heartbeat reply to confirm a read."""
    original = leader.propose

    def planted(state: State, batch: Batch) -> None:
        with patch.object(Leadership, "confirm_reads", lambda _: None):
            original(state, batch)

    return patch.object(leader, "propose", planted)


@contextmanager
def install_is_not_reported() -> Iterator[None]:
    """The leader learns of an installed snapshot neither by an acknowledgement nor by a heartbeat reply."""
    original = follower.install

    def planted(state: State, place: LogStart, membership: Membership | None) -> bool:
        with patch.object(Outbox, "acknowledge", lambda *_: None):
            return original(state, place, membership)

    with (
        patch.object(follower, "install", planted),
        patch.object(Leadership, "_skip_received", lambda *_: None),
    ):
        yield


def late_refusal_counts() -> AbstractContextManager[object]:
    """A pre-candidate takes every late answer for a vote."""
    original = candidate.step

    def planted(state: State, message: Message, now: int) -> None:
        if isinstance(message, VoteReply) and state.role is Role.PRE_CANDIDATE:
            candidate._count_vote(state, message.sender, now, granted=True)
        else:
            original(state, message, now)

    return patch.object(candidate, "step", planted)
