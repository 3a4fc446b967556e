"""Bugs that show only when syncs are switched off and on. Each has the clue with which the profile syncs finds it."""

from contextlib import contextmanager, nullcontext

from node.dlog import ends
from node.dlog.repair import Repair
from node.dlog.sequencer import Sequencer
from node.process.tuning import Tuner
from node.raft import election
from node.runtime.quorum_sync import QuorumSync
from node.runtime.sync_queue import SyncQueue
from tests.planted import outage_bugs
from tests.planted.clues import Clue
from tests.planted.dlog_bugs import Edit, edited
from wal.job_builder import JobBuilder

BUGS: dict[str, tuple[Edit, Clue]] = {
    "nodes retire on unsynced copies": ((Repair._step, "await self._storage.sync()", "pass"), Clue(140, "are lost|is gone")),
    "consumers read unsynced records": ((ends.locate, "if not request.is_producer:", "if False:"), Clue(6, "GroupError")),
    "recovery trusts unsynced copies": ((Sequencer._number, "self.syncs.durable(self.released)", "self.released"), Clue(117, "fewer than W|are lost")),
    "elections ignore the queue of syncs": ((SyncQueue.check, "not self.may_form(groups)", "True"), Clue(275, "(Liveness|Outage)Error")),
    "a snapshot has unsynced entries": ((QuorumSync.begin, "self._store.is_buffered", "False"), Clue(49, "LostCommitError")),
    "the switch does not wait for its sync": ((Tuner._has_synced, "flush.durable for", "True for"), Clue(7, "confirms syncs")),
    "a log never syncs again": ((JobBuilder.build, 'policy.commit == "buffered"', "self._chain.was_buffered"), Clue(4, "confirms syncs")),
    "a vote ignores the length of the log": ((election.is_up_to_date, "(last_term, last_index) >= (log.last_term, log.last_index)", "last_term >= log.last_term"), Clue(18, "leader completeness")),
}  # fmt: skip


@contextmanager
def planted(bug: str):
    """Late votes (ADR 52) also end the elections behind a queue. So that bug shows only without them."""
    is_masked = bug == "elections ignore the queue of syncs"
    with edited(*BUGS[bug][0]), without_late_votes() if is_masked else nullcontext():
        yield


def without_late_votes():
    return outage_bugs.planted("a campaign does not wait for a slow voter")
