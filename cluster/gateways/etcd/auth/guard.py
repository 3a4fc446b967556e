"""Checks each call against the permissions of its user, as etcd 3.5.13 does.

A watch is checked only when it is created, with the token that its *stream* began with. So it outlives that token
and its user's permissions, and does not keep the token alive. Locks and elections run as their caller.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Iterable, Iterator
from contextvars import ContextVar
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from aetcd.rpc import rpc_pb2 as pb
from grpc import StatusCode

from cluster.client.store import with_prefix
from cluster.client.types import FOLLOWER
from cluster.faults.client_rules import ClientRule
from cluster.gateways.etcd.auth.accounts import READ, ROOT, WRITE, Accounts
from cluster.gateways.etcd.auth.cache import AccountCache
from cluster.gateways.etcd.auth.errors import AuthError, Reason, untranslated
from cluster.gateways.etcd.auth.service import AuthService
from cluster.gateways.etcd.auth.tokens import Tokens
from cluster.gateways.etcd.calls import Answer, Call, Calls
from cluster.gateways.etcd.limits import check_peer_urls
from cluster.gateways.etcd.member import Member
from cluster.gateways.etcd.messages import CallError, is_read_only, is_serializable, step_of
from cluster.gateways.etcd.protos import ELECTION, HEALTH, LOCK
from cluster.gateways.etcd.watches import EMPTY_WATCH
from cluster.gateways.faults import PortFaults
from node.kv import model

Need = tuple[int, bytes, bytes]
"""`READ` or `WRITE`, a key, and the end of its range."""

_OPEN: Final = frozenset({
    "Authenticate", "LeaseKeepAlive", "LeaseLeases", "MemberList", "Status", "MoveLeader", "Downgrade",
})  # fmt: skip
"""These methods do not look at the token."""
_STEPS: Final = frozenset({"Range", "Put", "DeleteRange", "Txn"})
_OF_THE_FILE: Final = frozenset({"Defragment", "Snapshot", "Hash", "HashKV"})
"""They need no quorum, and etcd gives their refusals no code."""
_CONTENDER: Final[ContextVar[str | None]] = ContextVar("contender", default=None)
"""The token of the lock or election that this task serves, for its calls through `Loopback`."""


def add_auth(calls: Calls, member: Member, run_dir: Path, faults: PortFaults) -> None:
    """Serve the Auth service, guard all calls, and let `client expire-token` reach the tokens."""
    cache, tokens = AccountCache(member, run_dir), Tokens()

    def expire(rule: ClientRule) -> None:
        for _ in range(tokens.expire()):
            faults.strike(rule)

    calls.add(pb.DESCRIPTOR.services_by_name["Auth"], AuthService(member, cache, tokens))
    calls.guard = _Guard(member, cache, tokens)
    faults.verbs["expire-token"] = expire


class _Guard:
    """See `calls.Guard`."""

    def __init__(self, member: Member, cache: AccountCache, tokens: Tokens) -> None:
        self._member, self._cache, self._tokens = member, cache, tokens
        self.is_disabled = cache.is_disabled

    async def admit(self, call: Call, handler: Answer) -> Any:
        name, service = call.method.name, call.method.service
        token = _token_of(call)
        if service in (LOCK.full_name, ELECTION.full_name):
            return await self._contend(call, handler, token)
        if name in _OPEN or service == HEALTH.full_name:
            return await handler(call)
        if name == "Watch":
            return await handler(self._with_checked_watches(call, token))
        if name != "LeaseTimeToLive" or call.request.keys:
            await self._check(name, call.request, token)
        return await handler(call)

    async def _contend(self, call: Call, handler: Answer, token: str | None) -> Any:
        if (name := call.method.name) in ("Lock", "Observe"):
            try:
                await self._check(name, call.request, token)
            except AuthError as error:
                if name == "Observe":  # etcd ends this stream without an error
                    return None
                raise CallError(StatusCode.UNKNOWN, str(error)) from None
        earlier = _CONTENDER.set(token)
        try:
            return await handler(call)
        finally:
            _CONTENDER.reset(earlier)

    async def _check(self, name: str, request: Any, token: str | None) -> None:
        mode = FOLLOWER if _needs_quorum(name, request) else self._member.freshest
        accounts = await self._cache.current(mode)
        if not accounts.secret:
            return
        try:
            user = "" if token is None else self._tokens.user_of(accounts, token)
            if not accounts.has_role(user, ROOT):
                await self._check_user(accounts, user, name, request)
        except AuthError as error:
            if name in _STEPS:  # etcd reports a malformed request first
                model.unpack_write(model.pack(step_of(request)))
            if name == "MemberAdd":
                check_peer_urls(request.peerURLs)
            if name in _OF_THE_FILE:
                raise untranslated(str(error)) from None
            raise

    async def _check_user(self, accounts: Accounts, user: str, name: str, request: Any) -> None:
        """Raise `AuthError` unless a user without the role root may do this. "" is a caller without a token."""

        def require(needs: Iterable[Need]) -> None:
            if not all(user and accounts.permits(user, *need) for need in needs):
                raise _denial(user)

        match name:
            case "Range" | "DeleteRange" | "Txn":
                require(_needs(step_of(request)))
            case "Put":
                require([(WRITE, request.key, b"")])
                require([(READ, request.key, b"")] if request.prev_kv else [])
                require(await self._on_lease(WRITE, request.lease))
            case "Watch":
                require([(READ, request.key or b"\0", request.range_end)])
            case "Lock" | "Observe":  # in etcd, their first request reads the queue
                require([(READ, *with_prefix(request.name + b"/"))])
            case "LeaseRevoke":
                require(await self._on_lease(WRITE, request.ID))
            case "LeaseTimeToLive" if user:
                require(await self._on_lease(READ, request.ID))
            case "Compact" | "LeaseGrant" | "Alarm":
                pass
            case "UserGet" if request.name == user:
                pass
            case "RoleGet" if accounts.has_role(user, request.role):
                pass
            case _:
                raise _denial(user)

    async def _on_lease(self, kind: int, lease: int) -> list[Need]:
        """Return a need for each key of a lease."""
        if not lease:
            return []
        try:
            found = await self._member.write(model.TimeToLive(lease, keys=True))
        except model.RefusedError as error:
            if error.why is not model.Why.LEASE_NOT_FOUND:
                raise
            return []
        return [(kind, item.key, b"") for item in found.items]

    def _with_checked_watches(self, call: Call, token: str | None) -> Call:
        reasons: deque[str] = deque()  # one for each watch that awaits its reply

        async def requests() -> AsyncIterator[Any]:
            async for request in call.request:
                reason = ""
                if request.HasField("create_request"):
                    reasons.append(reason := await self._cancel_reason(request, token))
                yield EMPTY_WATCH if reason else request

        async def send(response: Any) -> None:
            assert call.send is not None
            if response.created and (reason := reasons.popleft()):
                response.cancel_reason = reason
            await call.send(response)

        return replace(call, request=requests(), send=send)

    async def _cancel_reason(self, request: Any, token: str | None) -> str:
        try:
            await self._check("Watch", request.create_request, token)
        except AuthError as error:
            return error.cancel_reason
        return ""


def _token_of(call: Call) -> str | None:
    sent = dict(reversed(call.metadata))  # the first value of a name counts
    return sent.get("token", sent.get("authorization", _CONTENDER.get()))


def _denial(user: str) -> AuthError:
    return AuthError(Reason.DENIED if user else Reason.USER_EMPTY)


def _needs_quorum(name: str, request: Any) -> bool:
    if name == "Txn":
        return not (is_read_only(request) and is_serializable(request))
    return not (
        name == "Watch" or name in _OF_THE_FILE or (name == "Range" and request.serializable)
    )


def _needs(step: model.Step | model.Compare) -> Iterator[Need]:
    """Both branches of a transaction count. So do nested ones, which etcd 3.5.13 fails to check."""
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
