"""What each request needs from a user without the role root, by the rules of etcd 3.6.17."""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from cluster.client.store import with_prefix
from cluster.client.types import LOCAL
from cluster.services.etcd.auth.accounts import READ, ROOT, WRITE, Accounts
from cluster.services.etcd.auth.errors import AuthError, Reason
from cluster.services.etcd.member import Member
from cluster.services.etcd.messages import step_of
from node.kv import model

Need = tuple[int, bytes, bytes]
"""`READ` or `WRITE`, a key, and the end of its range."""

_FOR_USERS: Final = frozenset({
    "LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases", "MemberList", "Status", "Alarm",
})  # fmt: skip
_EVERY_KEY: Final = model.Select(b"\0", model.TO_THE_END, keys_only=True)


class Rules:
    """The checks raise `AuthError`. The user "" is a caller without a token."""

    def __init__(self, member: Member) -> None:
        self._member = member

    def check_caller(self, accounts: Accounts, user: str, name: str, request: Any) -> None:
        """Check what a member of etcd checks before it proposes a request."""
        if accounts.has_role(user, ROOT):
            return
        needs_root = name == "Compact" or (name == "Alarm" and request.action != request.GET)
        if needs_root or (name in _FOR_USERS and not user):
            raise _denial(user)

    async def check(self, accounts: Accounts, user: str, name: str, request: Any) -> None:
        """Check everything."""

        def require(needs: Iterable[Need]) -> None:
            if not all(user and accounts.permits(user, *need) for need in needs):
                raise _denial(user)

        if accounts.has_role(user, ROOT):
            return
        self.check_caller(accounts, user, name, request)
        match name:
            case "Range" | "DeleteRange" | "Txn" | "Put":
                require(_needs(step := step_of(request)))
                puts = [x for x in model.leaves_of(step) if isinstance(x, model.Put)]
                require((READ, put.key, b"") for put in puts if put.previous)
                require(await self._on_leases(WRITE, {put.lease for put in puts}))
            case "Watch":
                require([(READ, request.key or b"\0", request.range_end)])
            case "Lock" | "Observe":  # in etcd, their first request reads the queue
                require([(READ, *with_prefix(request.name + b"/"))])
            case "LeaseRevoke" | "LeaseKeepAlive":
                require(await self._on_leases(WRITE, {request.ID}))
            case "LeaseTimeToLive" if user:
                require(await self._on_leases(READ, {request.ID}) if request.keys else [])
            case (
                "LeaseLeases"
            ):  # it needs no leader, and a node has no query for the keys of a lease
                found = await self._member.read(_EVERY_KEY, LOCAL)
                require((READ, item.key, b"") for item in found.items if item.lease)
            case _ if not _needs_no_role(accounts, user, name, request):
                raise _denial(user)

    async def _on_leases(self, kind: int, leases: set[int]) -> list[Need]:
        """Return a need for each key of some leases."""
        needs: list[Need] = []
        for lease in sorted(leases - {0}):
            found = await self._member.ask_about_lease(model.TimeToLive(lease, keys=True))
            needs += [(kind, item.key, b"") for item in found.items]
        return needs


def _needs_no_role(accounts: Accounts, user: str, name: str, request: Any) -> bool:
    return (
        name in ("Compact", "LeaseGrant", "Alarm", "MemberList", "Status")
        or (name == "UserGet" and request.name == user)
        or (name == "RoleGet" and accounts.has_role(user, request.role))
    )


def _denial(user: str) -> AuthError:
    return AuthError(Reason.DENIED if user else Reason.USER_EMPTY)


def _needs(step: model.Step | model.Compare) -> Iterator[Need]:
    """Both branches of a transaction count."""
    match step:
        case model.Txn():
            for part in (step.compares, step.then, step.otherwise):
                for inner in part:
                    yield from _needs(inner)
        case model.Put():
            yield WRITE, step.key, b""
        case model.Delete():
            yield WRITE, step.key, step.end
            if step.previous:
                yield READ, step.key, step.end
        case _:
            yield READ, step.key, step.end
