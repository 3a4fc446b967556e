"""etcd's JSON gateway: POST /v3/… runs the same methods as gRPC.

The shapes are those of grpc-gateway 2, which etcd 3.6 uses. Bytes are base64, 64-bit numbers are strings, and
fields with their default value are left out. A stream is a sequence of JSON objects in each direction.
"""

import asyncio
import codecs
import json
import re
from collections.abc import AsyncIterator
from http import HTTPStatus
from typing import Any, Final

from aiohttp import web
from google.protobuf import json_format
from grpc import StatusCode

from cluster.external.proxy.listener import caller_of
from cluster.services.etcd.calls import Call, Calls, Method
from cluster.services.etcd.json_requests import DECODER, message_of
from cluster.services.etcd.messages import CallError
from node.limits import VALUE_BYTES_MAX

MESSAGE_CHARS_MAX: Final = 3 * VALUE_BYTES_MAX
"""gRPC takes messages of twice the largest value, and base64 adds a third."""

ROUTES: Final = {
    "kv/range": "Range", "kv/put": "Put", "kv/deleterange": "DeleteRange", "kv/txn": "Txn",
    "kv/compaction": "Compact", "watch": "Watch",
    "lease/grant": "LeaseGrant", "lease/keepalive": "LeaseKeepAlive",
    "lease/revoke": "LeaseRevoke", "lease/timetolive": "LeaseTimeToLive", "lease/leases": "LeaseLeases",
    "kv/lease/revoke": "LeaseRevoke", "kv/lease/timetolive": "LeaseTimeToLive", "kv/lease/leases": "LeaseLeases",
    "cluster/member/add": "MemberAdd", "cluster/member/remove": "MemberRemove",
    "cluster/member/update": "MemberUpdate", "cluster/member/list": "MemberList",
    "cluster/member/promote": "MemberPromote",
    "maintenance/alarm": "Alarm", "maintenance/status": "Status", "maintenance/defragment": "Defragment",
    "maintenance/hash": "Hash", "maintenance/hashkv": "HashKV", "maintenance/snapshot": "Snapshot",
    "maintenance/transfer-leadership": "MoveLeader", "maintenance/downgrade": "Downgrade",
    "auth/enable": "AuthEnable", "auth/disable": "AuthDisable", "auth/status": "AuthStatus",
    "auth/authenticate": "Authenticate",
    "auth/user/add": "UserAdd", "auth/user/get": "UserGet", "auth/user/list": "UserList",
    "auth/user/delete": "UserDelete", "auth/user/changepw": "UserChangePassword",
    "auth/user/grant": "UserGrantRole", "auth/user/revoke": "UserRevokeRole",
    "auth/role/add": "RoleAdd", "auth/role/get": "RoleGet", "auth/role/list": "RoleList",
    "auth/role/delete": "RoleDelete", "auth/role/grant": "RoleGrantPermission",
    "auth/role/revoke": "RoleRevokePermission",
    "lock/lock": "Lock", "lock/unlock": "Unlock",
    "election/campaign": "Campaign", "election/proclaim": "Proclaim", "election/leader": "Leader",
    "election/observe": "Observe", "election/resign": "Resign",
}  # fmt: skip
"""The name of the method behind each path below /v3/."""

_HTTP_STATUS: Final = {
    StatusCode.CANCELLED: 408, StatusCode.INVALID_ARGUMENT: 400, StatusCode.DEADLINE_EXCEEDED: 504,
    StatusCode.NOT_FOUND: 404, StatusCode.ALREADY_EXISTS: 409, StatusCode.PERMISSION_DENIED: 403,
    StatusCode.UNAUTHENTICATED: 401, StatusCode.RESOURCE_EXHAUSTED: 429, StatusCode.FAILED_PRECONDITION: 400,
    StatusCode.ABORTED: 409, StatusCode.OUT_OF_RANGE: 400, StatusCode.UNIMPLEMENTED: 501,
    StatusCode.UNAVAILABLE: 503,
}  # fmt: skip
"""Every other code is 500."""
_UNITS_S: Final = {"H": 3600, "M": 60, "S": 1, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_METADATA: Final = {
    "Authorization": "authorization",
    "Grpc-Metadata-Authorization": "authorization",
    "Grpc-Metadata-Token": "token",
}
_JSON: Final = {"Content-Type": "application/json"}


def encoded(value: object) -> bytes:
    """Return JSON without spaces, as Go writes it."""
    return json.dumps(value, separators=(",", ":")).encode()


async def answer(calls: Calls, method: Method, request: web.BaseRequest) -> web.StreamResponse:
    """Run a call, and return or stream its response."""
    exchange = _Exchange(method, request)
    try:
        try:
            return await exchange.run(calls)
        except CallError as error:
            return await exchange.fail(error)
    except ConnectionError:  # the client has left, and aiohttp would log that as a bug
        return web.Response(status=HTTPStatus.REQUEST_TIMEOUT)


class _Exchange:
    """One request and its response."""

    def __init__(self, method: Method, request: web.BaseRequest) -> None:
        self._method = method
        self._request = request
        self._stream: web.StreamResponse | None = None
        """The response of a streaming method, once that method runs."""

    async def run(self, calls: Calls) -> web.StreamResponse:
        """Raises `CallError`."""
        requires_leader = self._request.headers.get("Grpc-Metadata-Hasleader") == "true"
        timeout_s, messages = self._timeout_s(), self._messages()
        first = await anext(messages, None)
        if self._method.takes_stream:
            sent = _chain(first, messages)
        else:
            sent = self._method.request_type() if first is None else first
        if self._method.gives_stream:
            self._stream = web.StreamResponse(headers=_JSON)
        headers = self._request.headers
        metadata = [(key, headers[name]) for name, key in _METADATA.items() if name in headers]
        origin = caller_of(self._request.transport), timeout_s or 0
        call = Call(self._method, sent, self._write, requires_leader, metadata, lambda: origin)
        try:
            async with asyncio.timeout(timeout_s):
                response = await calls.run(call)
        except TimeoutError:
            raise _error(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded") from None
        if self._stream is not None:
            return self._stream
        return web.Response(body=encoded(_fields(response)), headers=_JSON)

    async def fail(self, error: CallError) -> web.StreamResponse:
        """Return the response that reports an error."""
        fields = {"code": error.code.value[0], "message": error.details}
        status = _HTTP_STATUS.get(error.code, 500)
        if self._stream is None:
            return web.Response(status=status, body=encoded(fields), headers=_JSON)
        if not self._stream.prepared:
            self._stream.set_status(status)
        await self._send(encoded({"error": fields}))
        return self._stream

    def _timeout_s(self) -> float | None:
        if (text := self._request.headers.get("Grpc-Timeout")) is None:
            return None
        if not re.fullmatch(r"[0-9]{1,8}[HMSmun]", text):
            raise _error(StatusCode.INVALID_ARGUMENT, f"invalid grpc-timeout: {text}")
        return int(text[:-1]) * _UNITS_S[text[-1]]

    async def _write(self, response: Any) -> None:
        await self._send(encoded({"result": _fields(response)}) + b"\n")

    async def _send(self, chunk: bytes) -> None:
        """Send one HTTP chunk. Some clients expect exactly one object in each."""
        assert self._stream is not None
        await self._stream.prepare(self._request)
        await self._stream.write(chunk)

    async def _messages(self) -> AsyncIterator[Any]:
        try:
            async for value in _values(self._request.content.iter_any()):
                yield message_of(self._method.request_type, value)
        except (ValueError, RecursionError) as error:
            streams = self._method.takes_stream
            code = StatusCode.UNKNOWN if streams else StatusCode.INVALID_ARGUMENT
            raise _error(code, str(error)) from None


async def _chain(first: Any, rest: AsyncIterator[Any]) -> AsyncIterator[Any]:
    if first is not None:
        yield first
    async for message in rest:
        yield message


async def _values(chunks: AsyncIterator[bytes]) -> AsyncIterator[object]:
    """Yield each JSON value of a body as soon as it is complete. Raises ValueError and `CallError`."""
    utf8, text = codecs.getincrementaldecoder("utf-8")(), ""
    async for chunk in chunks:
        text += utf8.decode(chunk)
        while b"}" in chunk and (text := text.lstrip()):
            try:
                value, end = DECODER.raw_decode(text)
            except json.JSONDecodeError:
                break  # the rest may still come
            text = text[end:]
            yield value
        if len(text) > MESSAGE_CHARS_MAX:
            reason = f"received message larger than max ({MESSAGE_CHARS_MAX} characters of JSON)"
            raise _error(StatusCode.RESOURCE_EXHAUSTED, reason)
    if text.strip():
        yield DECODER.decode(text)


def _error(code: StatusCode, text: str) -> CallError:
    return CallError(code, text, prefix="")


def _fields(message: Any) -> object:
    return json_format.MessageToDict(message, preserving_proto_field_name=True)
