"""What earlier releases of `node` offered. `wal.common.moved` applies it."""

from __future__ import annotations

from functools import wraps
from importlib import import_module
from typing import Any, Final

from node.raft.cause import Reason
from node.raft.quorum import is_quorum
from node.raft.types import FOREVER, NO_NODE

BYTES_PER_TURN: Final = 8 << 10
"""The supervisor once read only so many bytes of a node's notes in each turn."""


def takes_separate_groups(cls: Any) -> None:
    """Let `MultiRaft` take groups that were made without a common `Shared`."""
    init = cls.__init__

    @wraps(init)
    def with_one_attention(self: Any, *given: Any, **named: Any) -> None:
        init(self, *given, **named)
        for group in self.groups.values():
            group.attention = self._awake

    cls.__init__ = with_one_attention


def is_known_to_its_core(cls: Any) -> None:
    """Let a core find its policy, for `with_policy_fields`."""
    init = cls.__init__

    @wraps(init)
    def with_link(self: Any, core: Any) -> None:
        init(self, core)
        core._policy = self

    cls.__init__ = with_link


def with_policy_fields(cls: Any) -> None:
    """Give `State` the fields that are its policy's now."""

    def policy(core: Any) -> Any:
        return getattr(core, "_policy", None) or import_module("node.policy.policy").Policy(core)

    def field(name: str) -> property:
        return property(
            lambda core: getattr(policy(core), name),
            lambda core, value: setattr(policy(core), name, value),
        )

    def delay(core: Any, until: int) -> None:
        policy(core).backoff.reason, policy(core).backoff.until = Reason.PREFERENCE, until

    for name in ("shared_stalls", "stall_counted", "stays"):
        setattr(cls, name, field(name))
    cls.preferred_at = property(lambda core: policy(core).backoff.until, delay)


def with_flags(cls: Any) -> None:
    """Give `Progress` the flags that follow from its other fields."""
    cls.active = property(lambda its: not its.silent_checks)
    cls.answered = property(lambda its: its.is_fed and not its.silent_checks)
    cls.was_alive = cls.answers
    cls.paused = property(lambda its: bool(its.probe_waits))
    cls.full = property(lambda its: its.last_reply.full)
    cls.commit = property(lambda its: its.last_reply.commit)


def with_disk_rules(cls: Any) -> None:
    """Give `Leadership` the questions about disks and learners that `node.policy` asks now."""

    def behind_others_ns(self: Any, now: int) -> int:
        oldest = self.unsynced[0][0] if self.unsynced else FOREVER
        holders = [peer for peer, its in self.progress.items() if its.match >= oldest]
        if not is_quorum(self._membership, holders):
            self._level_at = now
        return int(now - getattr(self, "_level_at", self.since))

    def take_heir_with_space(self: Any, now: int, wait_ns: int, *, full: bool) -> int:
        voters = [peer for peer in self._membership.voters if full and peer in self.progress]
        roomy = [x for x in voters if self.progress[x].answers and not self.progress[x].full]
        is_due = self.transfer is None and is_quorum(self._membership, roomy)
        self._full_at = min(self._full_at, now) if is_due else FOREVER
        if now - self._full_at < wait_ns:
            return NO_NODE
        self._heir = min(roomy, key=lambda peer: (peer <= self._heir, peer))
        return int(self._heir)

    def promotable(self: Any) -> list[int]:
        last = self._log.last_index
        return [peer for peer, its in self.progress.items() if its.answers and its.match == last]

    cls.promotable = promotable
    cls.behind_others_ns, cls.take_heir_with_space = behind_others_ns, take_heir_with_space
    cls._full_at, cls._heir = FOREVER, NO_NODE
