"""A gateway's copy of the accounts, which the map replicates as one versioned record (`model.Access`).

Theory of operation. A change must hold at all gateways once it is acknowledged, but a read before every call would
halve their speed. So the gateways map one file of the run directory, with a byte for each version. A gateway sets that byte
*before* it proposes to replace the version. A copy whose byte is clear is therefore the newest one. Otherwise the
gateway asks its node, so a gateway that is cut off learns nothing that its node does not know.

No byte is ever cleared, so no lock is needed. A byte that was set in vain only costs reads.
"""

import asyncio
import contextlib
import copy
import mmap
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from cluster.client.types import FOLLOWER, LOCAL, ClientError, ReadMode
from cluster.services.etcd.auth.accounts import Accounts
from cluster.services.etcd.member import Member
from cluster.services.etcd.messages import CallError
from node.kv.model import Access, ReadAccess, pack

MARKS: Final = 1 << 16
"""After so many changes in one run of a cluster, every call needs a read."""
_UNREAD: Final = -1
_WAIT_S: Final = 0.25


class AccountCache:
    """Its methods raise what `Member` raises."""

    def __init__(self, member: Member, run_dir: Path) -> None:
        self.accounts = Accounts()
        """Replaced as a whole, and never changed."""
        self._member = member
        self._version = _UNREAD
        self._changing = asyncio.Lock()
        with (run_dir / "accounts.marks").open("a+b") as file:
            file.truncate(MARKS)
            self._marks = mmap.mmap(file.fileno(), MARKS)

    def is_disabled(self) -> bool:
        """Tell whether authentication is certainly disabled. Every call asks this."""
        version = self._version
        return not (self.accounts.secret or version == _UNREAD or self._marks[version % MARKS])

    def may_be_stale(self) -> bool:
        """Tell whether a gateway has proposed newer accounts."""
        return self._version == _UNREAD or bool(self._marks[self._version % MARKS])

    async def without_quorum(self) -> Accounts:
        """Return the accounts that the node has applied.

        A change that is on its way gets a moment to arrive, because the caller's token may already depend on it.
        """
        await self.current(LOCAL)
        if self.may_be_stale() and self._member.has_leader:
            with contextlib.suppress(CallError, ClientError, TimeoutError):
                await asyncio.wait_for(self.read(), _WAIT_S)
        return self.accounts

    async def current(self, mode: ReadMode) -> Accounts:
        """Return the accounts. Read them only if they may have changed."""
        # A gateway serves only after its node has caught up. Mostly the node has applied a change, too.
        if self.may_be_stale():
            await self.read(LOCAL)
        if mode is not LOCAL and self.may_be_stale():
            await self.read(mode)
        return self.accounts

    async def read(self, mode: ReadMode = FOLLOWER) -> int:
        """Update `accounts`, and return the revision of the map."""
        result = await self._member.read(ReadAccess(self._version), mode)
        if (found := result.access) is not None and found.version > self._version:
            if found.version:
                self.accounts = msgspec.msgpack.decode(found.accounts, type=Accounts)
            self._version = found.version
        return result.revision

    async def change(self, edit: Callable[[Accounts], None]) -> int:
        """Apply `edit` to the newest accounts, atomically. Return the revision of the map."""
        while True:  # a round fails only because another change has succeeded
            # Without a quorum, calls time out together and not one by one.
            await self._member.as_proposal(self.read)
            async with self._changing:
                revision = await self.read()
                edit(changed := copy.deepcopy(self.accounts))
                if changed == self.accounts:
                    return revision
                self._marks[self._version % MARKS] = 1
                result = await self._member.write(Access(self._version + 1, pack(changed)))
            if result.succeeded:
                return result.revision
