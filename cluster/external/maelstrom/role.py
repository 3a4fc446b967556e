"""The status message, with which a guest reports its place in a consensus protocol. No I/O.

{"type": "status", "role": "leader", "term": 3, "commit": 17, "last": 20, "leader": "n0", "vote": "n0"}
"""

from collections.abc import Iterable, Mapping
from typing import Annotated, Final, Literal

import msgspec

from cluster.external.maelstrom.rules import Claim
from cluster.external.maelstrom.wire import Envelope, MistakeError, quoted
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
    voters: list[str] | None = None
    old_voters: list[str] | None = None


_STATUSES: Final = msgspec.json.Decoder(_Status)


class Role:
    """What one guest has last said of itself."""

    def __init__(self, node: int, numbers: Mapping[str, int]) -> None:
        self.status: _Status | None = None
        self.vote: int | None = None
        """In the term of `status`: 0 for nobody, and None if the guest has not said."""
        self.changes_members = False
        """Whether it has offered or acknowledged a change. Only then its `voters` are certainly the members."""
        self._node, self._numbers = node, numbers
        self._voters: tuple[int, ...] | None = None
        self._old_voters: tuple[int, ...] | None = None
        self._elections = 0
        self._led_at_ns = -1

    def take(self, message: Envelope, uptime_ns: int) -> bool:
        """Take a status message, and tell whether role, term or vote have changed. Raises `MistakeError`."""
        try:
            status = _STATUSES.decode(message.body)
            named = {status.leader, status.vote, *(status.voters or ()), *(status.old_voters or ())}
            if unknown := named - {None, msgspec.UNSET, *self._numbers}:
                raise ValueError(f"there is no node {min(map(str, unknown))!r:.40}")
        except (ValueError, msgspec.DecodeError) as error:
            raise MistakeError(
                "status",
                f"sent an invalid status ({error!s:.100}): {quoted(bytes(message.body))}; it"
                " needs the type status, a role (leader, candidate or follower) and a term",
            ) from None
        before, voted, self.status = self.status, self.vote, status
        if status.voters is not None:
            self._voters = self._numbered(status.voters)
            self._old_voters = (self._voters and self._numbered(status.old_voters or ())) or None
        if status.vote is not msgspec.UNSET:
            self.vote = self._numbers.get(status.vote or "", 0)
        elif before is not None and before.term != status.term:
            self.vote = None
        if before is not None and (before.role, before.term) == (status.role, status.term):
            return self.vote != voted
        self._elections += status.role == "candidate"
        self._led_at_ns = uptime_ns if status.role == "leader" else -1
        return True

    def _numbered(self, names: Iterable[str]) -> tuple[int, ...]:
        return tuple(sorted({self._numbers[name] for name in names}))

    def claim(self, life: int, at_ms: int) -> Claim:
        """Return the last status for `Rules.take`."""
        status = self.status
        assert status is not None
        commit = None if status.commit is msgspec.UNSET else status.commit
        return Claim(
            self._node,
            life,
            at_ms,
            status.role,
            status.term,
            self.vote,
            commit,
            status.last,
            applied=status.applied,
            voters=self._voters,
            old_voters=self._old_voters,
            are_voters_certain=self.changes_members,
        )

    def group(self) -> GroupSnapshot | None:
        """Return the guest's row for the node table; None before its first status."""
        if (status := self.status) is None:
            return None
        leader = (
            self._node if status.role == "leader" else self._numbers.get(status.leader or "", 0)
        )
        nodes = self._numbers.values()
        return group_of(self.claim(0, 0), nodes, leader, self._elections, self._led_at_ns)


def group_of(
    claim: Claim, nodes: Iterable[int], leader: int, elections: int, led_at_ns: int = -1
) -> GroupSnapshot:
    """Return the row for the node table, from a reported or inferred status. Without `voters`, all nodes vote."""
    commit = claim.commit or 0
    last = commit if claim.last is None else claim.last
    return GroupSnapshot(
        group=0,
        role=claim.role,
        term=claim.term,
        vote=claim.vote or 0,
        leader=leader,
        last=last,
        commit=commit,
        applied=commit if claim.applied is None else claim.applied,
        durable=last,
        elections=elections,
        led_at_ns=led_at_ns,
        voters=tuple(sorted(nodes)) if claim.voters is None else claim.voters,
        outgoing=claim.old_voters or (),
        settled=True,
    )
