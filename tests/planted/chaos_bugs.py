"""One planted bug for each scenario of `raftdeck test`. As a program, this is a real node with such a bug."""

import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from pathlib import Path
from unittest.mock import patch

from msgspec.structs import replace

from node.config import NodeConfig
from node.kv import reads
from node.kv.history import History
from node.kv.machine import KeyValueMachine
from node.kv.writes import _Transaction
from node.policy import handover
from node.process.main import main
from node.raft import all_roles, candidate, follower, voter
from node.raft.cause import Reason
from node.raft.core import Core
from node.raft.ready import ReadGrant
from node.raft.replication import Leadership
from node.raft.roles import TRANSITIONS, Event
from node.raft.types import ReadContext, Role
from tests.planted import damage_bugs, dlog_bugs, raft_bugs
from wal.checksum import crc32c
from wal.recovery import _Recovery, refuse_torn


@contextmanager
def no_pre_vote() -> Iterator[None]:
    """A node that hears no leader begins a new term at once (thesis §9.6)."""
    timeout = Event.ELECTION_TIMEOUT

    def planted(self: Core, now: int) -> None:
        candidate._become_candidate(self, timeout, now)

    with (
        patch.dict(TRANSITIONS, {timeout: TRANSITIONS[timeout]._replace(after=Role.CANDIDATE)}),
        patch.object(candidate, "_become_pre_candidate", planted),
    ):
        yield


def leader_reads_without_a_quorum() -> AbstractContextManager[object]:
    """A leader answers reads at once, though it may have been replaced (thesis §6.4)."""
    original = Core.read

    def planted(self: Core, context: ReadContext, max_age_ns: int = 0) -> None:
        if self.leadership is None:
            original(self, context, max_age_ns)
        else:
            self.outbox.reads.append(ReadGrant(context, self.commit, True))

    return patch.object(Core, "read", planted)


def no_quorum_check() -> AbstractContextManager[object]:
    """A leader that hears nobody keeps its lead (thesis §6.2)."""
    return patch.object(Leadership, "has_quorum", lambda self: True)


def candidates_refuse_pre_votes() -> AbstractContextManager[object]:
    """A node that campaigns, or has campaigned in vain, supports nobody else (like etcd #8243)."""
    original = voter.is_sticky

    def planted(self: Core, now: int) -> bool:
        return original(self, now) or self.elections_started > 3

    return patch.object(voter, "is_sticky", planted)


def vote_outlives_its_term() -> AbstractContextManager[object]:
    """A new term is stored with the vote of the old one (like hashicorp/raft #661)."""
    original = all_roles.enter_term
    return patch.object(
        all_roles, "enter_term", lambda self, term, vote: original(self, term, vote or self.vote)
    )


def commit_waits_for_all() -> AbstractContextManager[object]:
    """The slowest voter decides, not the majority."""
    return patch("node.raft.quorum.quorum_index", min)


def full_leader_keeps_its_lead() -> AbstractContextManager[object]:
    """The bug that `enospc-rolling` found."""
    others = [rule for rule in handover.RULES if rule.reason is not Reason.DISK_FULL]
    return patch.object(handover, "RULES", others)


def frames_are_not_checked() -> AbstractContextManager[object]:
    """Every checksum of a frame counts as right."""

    class Right(int):
        def __ne__(self, other: object) -> bool:
            return False

    return patch("node.wire.codec.crc32c", lambda *parts: Right(crc32c(*parts)))


def torn_tail_taken_for_corruption() -> AbstractContextManager[object]:
    """A node does not start after a normal power cut."""
    return patch("wal.log.cut", lambda fs, found, reserve_bytes: refuse_torn(found))


@contextmanager
def log_ends_at_its_first_damage() -> Iterator[None]:
    """Recovery cuts off whatever it cannot read."""
    original = _Recovery._check_end

    def without_the_seal(self: _Recovery) -> None:
        self._sealed_end = None
        original(self)

    with (
        patch.object(_Recovery, "_check_end", without_the_seal),
        damage_bugs.corruption_taken_for_a_torn_tail(),
        damage_bugs.lost_log_begun_anew(),
    ):
        yield


def lost_parts_are_not_fetched_again() -> AbstractContextManager[object]:
    """A node waits for ever for the rest of a snapshot."""
    return patch.multiple("node.storage.transfer", REPEAT_NS=1 << 62, GIVE_UP_NS=1 << 62)


def changes_count_as_committed() -> AbstractContextManager[object]:
    """A node takes its last change of the members for committed, so it cannot roll it back (thesis §4.1)."""
    original = follower._truncate

    def planted(state, index):
        state.commit = max(state.commit, state.memberships.last_index)
        original(state, index)

    return patch.object(follower, "_truncate", planted)


def saved_index_is_ahead() -> AbstractContextManager[object]:
    """A node that starts from a snapshot takes the next batch for applied (like etcd #13766)."""
    original, calls = KeyValueMachine.apply_in_steps, count()

    def planted(self, meta, leader_time_ms, body):
        is_skipped = next(calls) == 0 and meta.base_index > 1
        return original(self, meta, leader_time_ms, b"" if is_skipped else body)

    return patch.object(KeyValueMachine, "apply_in_steps", planted)


def history_is_not_saved() -> AbstractContextManager[object]:
    """A node loses its history at a restart, and does not know it (like etcd #17780)."""
    original = History.__init__
    return patch.object(
        History,
        "__init__",
        lambda self, _pages, head: original(self, (), replace(head, kept_from=0)),
    )


def late_watchers_skip_events() -> AbstractContextManager[object]:
    """A watcher behind a compaction silently continues with what is left (like etcd #17529)."""
    original = reads._events
    return patch.object(
        reads, "_events",
        lambda state, query: original(state, replace(query, revision=max(query.revision, state.history.oldest))),
    )  # fmt: skip


def tokens_are_not_checked() -> AbstractContextManager[object]:
    """Every holder of a lock may write, also one whose lease has ended."""

    def planted(self, compare):
        yield
        return True

    return patch.object(_Transaction, "_holds", planted)


def appends_before_recovery() -> AbstractContextManager[object]:
    """A new sequencer accepts appends before it has found the end of the previous epoch."""
    return dlog_bugs.planted("appends before recovery")


def copies_ignore_regions() -> AbstractContextManager[object]:
    """Two of a record's three copies can be in one region."""
    return patch("node.dlog.service.Dlog.use_regions", lambda self, hardware: None)


BUGS: dict[str, raft_bugs.Planted] = {
    "crash-mid-compaction": history_is_not_saved,
    "sequencer-gauntlet": appends_before_recovery,
    "lock-fencing": tokens_are_not_checked,
    "watch-gauntlet": late_watchers_skip_events,
    "amnesia-rejoin": damage_bugs.wiped_node_begins_anew,
    "bridge-and-ring": commit_waits_for_all,
    "broken-minority": commit_waits_for_all,
    "churn-under-partition": raft_bugs.refusals_do_not_move_the_probe,
    "cloudflare-link": no_pre_vote,
    "crash-before-save": raft_bugs.leader_counts_its_last_index,
    "crash-between-term-and-vote": vote_outlives_its_term,
    "crash-mid-apply": saved_index_is_ahead,
    "disk-error-partition": raft_bugs.refusals_do_not_move_the_probe,
    "disk-swap": damage_bugs.identity_not_checked,
    "enospc-rolling": full_leader_keeps_its_lead,
    "figure-8": raft_bugs.commit_of_an_older_term,
    "figure-8-commit": raft_bugs.vote_for_an_older_log,
    "fsyncgate": raft_bugs.failed_fsync_is_forgotten,
    "heal-leader-crash": candidates_refuse_pre_votes,
    "lossy-links": raft_bugs.unconditional_truncation,
    "mixed-kitchen-sink": raft_bugs.commit_beyond_the_verified_prefix,
    "one-way-leader": no_quorum_check,
    "pause-leader-read": leader_reads_without_a_quorum,
    "pause-storm-backlog": raft_bugs.duplicate_apply,
    "power-cut-all": raft_bugs.fsync_skipped,
    "power-cut-partition": raft_bugs.vote_for_an_older_log,
    "region-loss": commit_waits_for_all,
    "region-loss-log": copies_ignore_regions,
    "rejoin-high-term": no_pre_vote,
    "remove-leader": changes_count_as_committed,
    "restart-all-skewed": raft_bugs.half_is_a_majority,
    "snapshot-crash-matrix": lost_parts_are_not_fetched_again,
    "torn-tail": torn_tail_taken_for_corruption,
    "wal-bitflip-minority": log_ends_at_its_first_damage,
    "wal-truncate-mid": log_ends_at_its_first_damage,
    "wire-bitflip": frames_are_not_checked,
}
"""By the scenario that must find it."""

if __name__ == "__main__":
    config = NodeConfig.load(Path(sys.argv[sys.argv.index("--config") + 1]))
    with BUGS[str(config.entry_options["scenario"])]():
        sys.exit(main())
