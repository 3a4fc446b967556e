"""What a program has open at one moment, as far as its requests show that. Pure."""

from dataclasses import dataclass, replace
from typing import Self

from cluster.common.files.requests import Request


@dataclass(frozen=True, slots=True)
class Usage:
    """It decides which events would hit something."""

    leases: int = 0
    renews_leases: bool = False
    has_token: bool = False
    has_watch: bool = False
    has_stream: bool = False
    group_members: int = 0
    is_in_transaction: bool = False
    commits_in_transactions: bool = False
    topics: frozenset[bytes] = frozenset()
    """Those that have served a Produce or a Fetch."""

    @classmethod
    def unknown(cls, api: str) -> Self:
        """Return the usage of a program whose earlier requests were not recorded. It may have anything open."""
        if api == "etcd":
            return cls(1, renews_leases=True, has_token=True, has_watch=True, has_stream=True)
        return cls(group_members=1, is_in_transaction=True, commits_in_transactions=True)

    def after(self, request: Request) -> Self:
        """Return the usage that follows a request."""
        match request.method:
            case "LeaseGrant" if request.is_ok:
                return replace(self, leases=self.leases + 1)
            case "LeaseRevoke" if request.is_ok:
                return replace(self, leases=max(0, self.leases - 1))
            case "LeaseKeepAlive":
                return replace(self, renews_leases=True, has_stream=True)
            case "Authenticate":
                return replace(self, has_token=True)
            case "Watch":
                return replace(self, has_watch=True, has_stream=True)
            case "Observe":
                return replace(self, has_stream=True)
            case _:
                return self._after_kafkas(request)

    def _after_kafkas(self, request: Request) -> Self:
        match request.method:
            case "SyncGroup":
                return replace(self, group_members=self.group_members + 1)
            case "LeaveGroup":
                return replace(self, group_members=max(0, self.group_members - 1))
            case "AddPartitionsToTxn":
                return replace(self, is_in_transaction=True)
            case "AddOffsetsToTxn":
                return replace(self, is_in_transaction=True, commits_in_transactions=True)
            case "EndTxn":
                return replace(self, is_in_transaction=False)
            case "Produce" | "Fetch" if request.is_ok:
                return replace(self, topics=self.topics | {name for name, _ in request.ranges})
            case _:
                return self
