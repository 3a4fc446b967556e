"""etcd's quota, and what its alarm CORRUPT blocks. The node itself refuses puts and new leases under any alarm."""

from typing import Final

from cluster.client.types import LOCAL
from cluster.services.etcd.member import Member
from node.kv.model import Alarm, ReadSummary, RefusedError, StoreResult, Why, Write, needs_space
from node.limits import MIB

QUOTA_BYTES: Final = 2_048 * MIB
"""The default of `--quota-backend-bytes`."""


class Alarms:
    """Checks the writes of one gateway. Without `strict`, there is no quota."""

    def __init__(self, member: Member, *, strict: bool) -> None:
        self._member, self._strict = member, strict
        self._room = 0
        """The gateway may write this many bytes before it asks its node for the size again."""

    async def check(self, request: Write, size: int) -> None:
        """Raise `RefusedError` for a request of `size` bytes that etcd refuses."""
        member = self._member
        if not needs_space(request):
            # The node may not have applied the end of the alarm yet, so the leader confirms it.
            if _is_corrupt(await member.read(ReadSummary(), LOCAL)) and _is_corrupt(
                await member.as_proposal(lambda: member.read(ReadSummary()))
            ):
                raise RefusedError(Why.CORRUPT)
        elif self._strict:
            self._room -= size
            if self._room < 0:
                used = (await member.read(ReadSummary(), LOCAL)).item_bytes + size
                self._room = min(QUOTA_BYTES - used, MIB)
                if used > QUOTA_BYTES:
                    await member.write(Alarm(member.node, "NOSPACE"))
                    raise RefusedError(Why.NO_SPACE)


def _is_corrupt(summary: StoreResult) -> bool:
    return any(alarm.kind == "CORRUPT" for alarm in summary.alarms)
