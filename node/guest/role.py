"""The status message, with which a guest reports its place in a consensus protocol. No I/O.

{"type": "status", "role": "leader", "term": 3, "commit": 17, "last": 20, "leader": "n0", "vote": "n0"}
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal

import msgspec

from node.guest.rules import Claim
from node.guest.wire import Envelope, MistakeError, quoted
from node.status.metrics import GroupSnapshot

_Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class _Status(msgspec.Struct):
    type: Literal["status"]
    role: Literal["leader", "candidate", "follower"]
    term: _Count
    commit: _Count | msgspec.UnsetType = msgspec.UNSET
    last: _Count | None = None
    applied: _Count | None = None
    leader: str | None = None
    vote: str | msgspec.UnsetType | None = msgspec.UNSET
    voters: Any = None
    old_voters: Any = None
    """Programs for earlier releases may mean something else by these two, such as a count."""


_STATUSES: Final = msgspec.json.Decoder(_Status)


class Role:
    """What one guest has last said of itself."""

    def __init__(self, node: int, numbers: Mapping[str, int]) -> None:
        self.status: _Status | None = None
        self.vote: int | None = None
        """In the term of `status`: 0 for nobody, and None if the guest has not said."""
        self.changes_members = False
        """Whether it has offered or acknowledged a change. Only then its `voters` are certainly the members."""
        self._shows_members = False
        self._node, self._numbers = node, numbers
        self._voters: tuple[int, ...] | None = None
        self._old_voters: tuple[int, ...] | None = None
        self._elections = 0
        self._led_at_ns = -1

    def take(self, message: Envelope, uptime_ns: int) -> bool:
        """Take a status message, and tell whether role, term or vote have changed. Raises `MistakeError`."""
        try:
            status = _STATUSES.decode(message.body)
            if unknown := {status.leader, status.vote} - {None, msgspec.UNSET, *self._numbers}:
                raise ValueError(f"there is no node {min(map(str, unknown))!r:.40}")
        except (ValueError, msgspec.DecodeError) as error:
            raise MistakeError(
                "status",
                f"sent an invalid status ({error!s:.100}): {quoted(bytes(message.body))}; it"
                " needs the type status, a role (leader, candidate or follower) and a term",
            ) from None
        before, voted, self.status = self.status, self.vote, status
        if (voters := self._numbered(status.voters)) is not None:
            if voters and voters != self._voters:
                self._shows_members |= self._looks_like_members(voters, status.role, before)
            self._voters = voters
            self._old_voters = (voters and self._numbered(status.old_voters)) or None
        if status.vote is not msgspec.UNSET:
            self.vote = self._numbers.get(status.vote or "", 0)
        elif before is not None and before.term != status.term:
            self.vote = None
        if before is not None and (before.role, before.term) == (status.role, status.term):
            return self.vote != voted
        self._elections += status.role == "candidate"
        self._led_at_ns = uptime_ns if status.role == "leader" else -1
        return True

    def _looks_like_members(
        self, voters: tuple[int, ...], role: str, before: _Status | None
    ) -> bool:
        """Judge a new list. A list of votes grows only in a campaign, and a list of peers lacks just this node."""
        peers = set(self._numbers.values()) - {self._node}
        is_from_the_start = before is None and role == "candidate" and len(voters) > 1
        return (role == "follower" or is_from_the_start) and set(voters) != peers

    def _numbered(self, names: object) -> tuple[int, ...] | None:
        """Return None unless it is a list of nodes."""
        if isinstance(names, list) and all(type(x) is str and x in self._numbers for x in names):
            return tuple(sorted({self._numbers[name] for name in names}))
        return None

    def claim(self, life: int, at_ms: int) -> Claim:
        """Return the last status for `Rules.take`."""
        status = self.status
        assert status is not None
        commit = None if status.commit is msgspec.UNSET else status.commit
        return Claim(
            self._node, life, at_ms, status.role, status.term, self.vote, commit, status.last,
            applied=status.applied, voters=self._voters, old_voters=self._old_voters,
            are_voters_certain=self.changes_members,
        )  # fmt: skip

    def group(self) -> GroupSnapshot | None:
        """Return the guest's row for the node table; None before its first status."""
        if (status := self.status) is None:
            return None
        commit = 0 if status.commit is msgspec.UNSET else status.commit
        last = commit if status.last is None else status.last
        voters, outgoing = tuple(sorted(self._numbers.values())), None
        if self._voters is not None:
            # Without voters in this row, a frame takes those of another node, or else all nodes.
            is_shown = self.changes_members or self._shows_members
            voters, outgoing = (self._voters, self._old_voters) if is_shown else ((), None)
        return GroupSnapshot(
            group=0,
            role=status.role,
            term=status.term,
            vote=self.vote or 0,
            leader=(
                self._node if status.role == "leader" else self._numbers.get(status.leader or "", 0)
            ),
            last=last,
            commit=commit,
            applied=commit if status.applied is None else status.applied,
            durable=last,
            elections=self._elections,
            led_at_ns=self._led_at_ns,
            voters=voters,
            outgoing=outgoing or (),
            settled=True,
        )
