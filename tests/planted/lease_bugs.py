"""Mistakes in the rules of reads and leases. Each gives a stale read, and is a list of edits for `edited`."""

from contextlib import ExitStack, contextmanager

from node.raft import follower, leader, voter
from node.raft.core import Core
from node.raft.reads import PendingReads
from node.raft.replication import Leadership
from node.raft.state import State
from tests.planted.dlog_bugs import edited

BUGS = {
    "the leader's pre-vote ends a promise": [  # raftdeck 0.14.0
        (voter.on_pre_vote, "    if state.is_storing_vote and", """\
    if message.sender == state.leader and message.term > state.term:
        state.leader, state.promised_until, state.quiescent = NO_NODE, 0, False
    if state.is_storing_vote and"""),
    ],
    "a lease survives an offer of the leadership": [  # raft-rs#234, etcd-io/raft#99
        (Leadership._advance_transfer, "self.offered = True", "pass"),
    ],
    "a restart forgets its promise": [(State.keep_earlier_promise, "self.promise(now)", "pass")],  # tikv#15035
    "a broken connection ends the promise": [
        (follower.forget_leader, "at = max(now, state.promised_until)", "state.promised_until = 0; at = now"),
    ],
    "a lease counts from the reply": [
        (Leadership.take_heartbeat_reply, "self.confirm_reads()", """\
at = self.reads._leased_at; self.confirm_reads(); self.reads._leased_at = at if at == self.reads._leased_at else now"""),
    ],
    "a lease allows for no drift": [(Core.read_by_lease, "context, self.lease_ns,", "context, self.promise_ns,")],
    "any round gives a lease": [(PendingReads.confirmed, "if proven.is_lease:", "if True:")],
    "a lease survives a membership change": [(Leadership.set_membership, "self.reads.end_lease()", "pass")],
    "the old membership confirms a round": [
        (Leadership.confirm_reads, "quorum_reached(self._membership,", "quorum_reached(Membership(self._config.voters),"),
    ],
    "a quiescent leader keeps its lease": [
        (Core.read_by_lease, "context, self.lease_ns,", "context, FOREVER if self.quiescent else self.lease_ns,"),
    ],
    "an old reply confirms a new round": [  # etcd#20418
        (Leadership.take_heartbeat_reply, """if progress.round < message.round <= self.reads.round:
        progress.round = message.round""", """if True:
        progress.round = self.reads.round"""),
    ],
    "a new leader reads before its first commit": [  # etcd#7331
        (leader.start_read_round, " or state.log.term_at(state.commit) != state.term", ""),
    ],
    "a follower's rounds begin anew": [(PendingReads.__init__, "self.round = incarnation", "self.round = 0")],
}  # fmt: skip


@contextmanager
def planted(bug):
    with ExitStack() as stack:
        for edit in BUGS[bug]:
            stack.enter_context(edited(*edit))
        yield
