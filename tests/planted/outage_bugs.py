"""Outages of a connected majority. The liveness phase of an ordinary seed finds each one."""

from contextlib import ExitStack, contextmanager

from node.dlog.liveness import Liveness
from node.dlog.watchdog import Watchdog
from node.policy import abdication, preference
from node.policy.state import Backoff
from node.raft import candidate, follower, voter
from node.raft.replication import Leadership
from tests.planted.clues import Clue
from tests.planted.dlog_bugs import edited

BUGS = {
    "a campaign does not wait for a slow voter": ("failover", Clue(88, "a write .* did not complete"), [
        (voter.on_pre_vote, "state.is_storing_vote", "False"),
        (candidate._become_pre_candidate, "undecided = state.tally", "undecided = None"),
    ]),
    "an installed snapshot is not acknowledged": ("swarm", Clue(742, "an offer of a snapshot"), [
        (follower.install, "state.leader != NO_NODE", "False"),
        (Leadership._skip_received, "progress.arrived(received, 0)", "pass"),
    ]),
    "a storage node that is heard is healthy": ("dlog", Clue(63, "an append did not complete"), [
        (Liveness.storing, "return nodes", "return self.up()"),
        (Liveness.probe, "    self._gray = nodes", "    stored = self.up(); self._gray = nodes"),
    ]),
    "a sequencer never hands over": ("dlog", Clue(43, "an append did not complete"), [
        (Watchdog._free, "if not stuck:", "if True:"),
    ]),
    "the preferred node always gets its group back": ("dlog", Clue(43, r"began \d+ terms"), [
        (preference.next_leader, " or state.is_preferred_unfit", ""),
        (Backoff.count, "min(self.attempts, len(waits) - 1)", "0"),
    ]),
    "a probe that has arrived is sent again": ("failover", Clue(39, "which had arrived"), [
        (Leadership._skip_received, "received >= progress.next", "False"),
    ]),
    "a leader that cannot commit keeps its followers": ("failover", Clue(94, "a write .* did not complete"), [
        (abdication.check, "not _is_in_the_way(state, now)", "True"),
    ]),
}  # fmt: skip
"""The profile, the clue and the edits of each bug."""


@contextmanager
def planted(bug):
    with ExitStack() as stack:
        for edit in BUGS[bug][2]:
            stack.enter_context(edited(*edit))
        yield
