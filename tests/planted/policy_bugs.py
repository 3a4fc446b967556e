"""Bugs that only a change of the sync policy, or a limit of the batches, reveals."""

from dataclasses import replace
from unittest.mock import patch

from node.runtime.backlog import Queued
from node.runtime.multiraft import MultiRaft
from node.wire.client import Status
from wal.committer import Committer


def a_change_switches_syncs_off():
    change = Committer.change_policy
    return patch.object(
        Committer, "change_policy", lambda self, new: change(self, replace(new, commit="buffered"))
    )


def a_change_completes_queued_records():
    expect = MultiRaft.use_policy

    def expect_and_send(self, *settings, **more):
        expect(self, *settings, **more)
        for sync in self.syncs.queue:
            self._ports.transport.send(sync.messages)

    return patch.object(MultiRaft, "use_policy", expect_and_send)


def a_begun_request_is_refused_as_definite():
    return patch.object(Queued, "refusal", Status.NOT_LEADER)
