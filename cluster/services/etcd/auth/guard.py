"""Checks each call against the permissions of its user (`rules`), at the moment when etcd does.

etcd checks a write when it applies it, and a linearizable read when the leader has confirmed it. So without a quorum,
these calls time out even if they are forbidden. All other calls are checked against the member's own state.

A watch is checked only when it is created, with the token that its *stream* began with. So it outlives that token
and its user's permissions, and does not keep the token alive. Locks and elections run as their caller.
"""

from collections import deque
from collections.abc import AsyncIterator
from contextvars import ContextVar
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from grpc import StatusCode

from cluster.client.types import FOLLOWER
from cluster.external.proxy.client_rules import ClientRule
from cluster.external.proxy.faults import PortFaults
from cluster.services.etcd.auth.accounts import Accounts
from cluster.services.etcd.auth.cache import AccountCache
from cluster.services.etcd.auth.errors import AuthError, Reason
from cluster.services.etcd.auth.rules import Rules
from cluster.services.etcd.auth.service import AuthService
from cluster.services.etcd.auth.tokens import Tokens, index_of
from cluster.services.etcd.calls import Answer, Call, Guard
from cluster.services.etcd.limits import check_peer_urls
from cluster.services.etcd.member import Member
from cluster.services.etcd.messages import CallError, is_read_only, is_serializable, step_of
from cluster.services.etcd.protos import ELECTION, HEALTH, LOCK
from cluster.services.etcd.watches import EMPTY_WATCH
from node.kv import model

_STEPS: Final = frozenset({"Range", "Put", "DeleteRange", "Txn"})
_PROPOSED: Final = (
    "Put", "DeleteRange", "Txn", "Compact", "LeaseGrant", "LeaseRevoke", "Alarm", "Auth", "User", "Role", "Lock",
)  # fmt: skip
"""How the names of the methods begin that pass through etcd's log."""
_CONTENDER: Final[ContextVar[str | None]] = ContextVar("contender", default=None)
"""The token of the lock or election that this task serves, for its calls through `Loopback`."""


def create_auth(
    member: Member, run_dir: Path, faults: PortFaults, *, down_since_ns: int = 0
) -> tuple[AuthService, Guard]:
    """Return the Auth service and the guard of all calls. Let `client expire-token` reach their tokens."""
    cache = AccountCache(member, run_dir)
    tokens = Tokens(down_since_ns=down_since_ns)

    def expire(rule: ClientRule) -> None:
        for _ in range(tokens.expire()):
            faults.strike(rule)

    faults.verbs["expire-token"] = expire
    return AuthService(member, cache, tokens), _Guard(member, cache, tokens)


class _Guard:
    """See `calls.Guard`."""

    def __init__(self, member: Member, cache: AccountCache, tokens: Tokens) -> None:
        self._member, self._cache, self._tokens = member, cache, tokens
        self._rules = Rules(member)
        self.is_disabled = cache.is_disabled

    async def admit(self, call: Call, handler: Answer) -> Any:
        name, service = call.method.name, call.method.service
        token = _token_of(call)
        if service in (LOCK.full_name, ELECTION.full_name):
            return await self._contend(call, handler, token)
        if service == HEALTH.full_name or name == "Authenticate":
            return await handler(call)
        if name == "Watch":
            return await handler(self._with_checked_watches(call, token))
        if name == "LeaseKeepAlive":
            return await handler(replace(call, request=self._checked_renewals(call, token)))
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
        try:
            if _is_linearizable(name, request):
                await self._check_read(name, request, token)
            elif _is_proposed(name, request):
                await self._check_proposal(name, request, token)
            else:
                await self._check_with(await self._cache.without_quorum(), name, request, token)
        except AuthError:
            if name in _STEPS:  # etcd reports a malformed request first
                model.unpack_write(model.pack(step_of(request)))
            if name == "MemberAdd":
                check_peer_urls(request.peerURLs)
            raise

    async def _check_read(self, name: str, request: Any, token: str | None) -> None:
        try:
            await self._check_with(await self._cache.current(FOLLOWER), name, request, token)
        except AuthError:
            await self._cache.read()
            raise

    async def _check_proposal(self, name: str, request: Any, token: str | None) -> None:
        if (accounts := await self._cache.without_quorum()).secret:
            self._rules.check_caller(accounts, await self._user(accounts, token), name, request)
        if self._cache.may_be_stale() or not self._member.has_leader:
            await self._member.as_proposal(self._cache.read)
            newest = self._cache.accounts
            is_overtaken = accounts.secret and newest.secret and newest.revision > accounts.revision
            if is_overtaken and token and name in _STEPS:
                raise AuthError(Reason.OLD_REVISION)
        await self._check_with(await self._cache.current(FOLLOWER), name, request, token)

    async def _check_with(
        self, accounts: Accounts, name: str, request: Any, token: str | None
    ) -> None:
        if accounts.secret:
            await self._rules.check(accounts, await self._user(accounts, token), name, request)

    async def _user(self, accounts: Accounts, token: str | None) -> str:
        if token is None:
            return ""
        user = self._tokens.user_of(accounts, token)
        await self._member.until_applied(index_of(token))
        return user

    async def _checked_renewals(self, call: Call, token: str | None) -> AsyncIterator[Any]:
        async for request in call.request:
            if not self.is_disabled():
                if not self._member.has_leader:  # etcd reports that before it looks at the token
                    await self._member.ask_about_lease(model.TimeToLive(request.ID))
                await self._check("LeaseKeepAlive", request, token)
            yield request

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


def _is_linearizable(name: str, request: Any) -> bool:
    if name == "Txn":
        return is_read_only(request) and not is_serializable(request)
    if name == "MemberList":
        return bool(request.linearizable)
    return name == "Observe" or (name == "Range" and not request.serializable)


def _is_proposed(name: str, request: Any) -> bool:
    return name.startswith(_PROPOSED) and not (name == "Txn" and is_read_only(request))
