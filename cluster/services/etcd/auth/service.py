"""etcd's Auth service. The methods have the names of rpc.proto. `guard` decides who may call them."""

import contextlib
import secrets
from collections.abc import Callable
from typing import Any, Final

from aetcd.rpc import rpc_pb2 as pb
from grpc import StatusCode

from cluster.client.types import LOCAL, DefiniteError
from cluster.services.etcd.auth.accounts import READ_WRITE, ROOT, Accounts, Permission
from cluster.services.etcd.auth.cache import AccountCache
from cluster.services.etcd.auth.errors import AuthError, Reason, untranslated
from cluster.services.etcd.auth.passwords import hash_password, matches
from cluster.services.etcd.auth.tokens import Tokens
from cluster.services.etcd.member import Member
from cluster.services.etcd.messages import CallError, Fields
from node.kv.model import ReadSummary, Txn

BCRYPT_BYTES_MAX: Final = 72


class AuthService:
    """The handlers of etcdserverpb.Auth. All need a quorum."""

    def __init__(self, member: Member, cache: AccountCache, tokens: Tokens) -> None:
        self._member, self._cache, self._tokens = member, cache, tokens

    async def AuthEnable(self, request: Any) -> Any:
        """Require tokens."""
        header = await self._change(lambda x: x.enable(secrets.token_bytes(32)))
        return pb.AuthEnableResponse(header=header)

    async def AuthDisable(self, request: Any) -> Any:
        """Ignore tokens. Users and roles remain."""
        return pb.AuthDisableResponse(header=await self._change(Accounts.disable))

    async def AuthStatus(self, request: Any) -> Any:
        """Tell whether tokens are required."""
        header, accounts = await self._read()
        enabled = bool(accounts.secret)
        return pb.AuthStatusResponse(header=header, enabled=enabled, authRevision=accounts.revision)

    async def Authenticate(self, request: Any) -> Any:
        """Exchange a password for a token. If the password changes meanwhile, the token is invalid."""
        header, accounts = self._member.header(await self._cache.read()), self._cache.accounts
        if not accounts.secret:
            raise AuthError(Reason.NOT_ENABLED)
        if (user := accounts.users.get(request.name)) is None:
            raise AuthError(Reason.LOGIN_FAILED)
        if user.password is None:
            raise untranslated("authentication failed, password was given for no password user")
        if not await matches(request.password, user.password):
            raise AuthError(Reason.LOGIN_FAILED)
        # As in etcd, a login is an entry of the log. A full disk must not lock the readers out.
        with contextlib.suppress(DefiniteError):
            await self._member.write(Txn())
        index = (await self._member.read(ReadSummary(), LOCAL)).applied
        token = self._tokens.issue(accounts, request.name, index)
        return pb.AuthenticateResponse(header=header, token=token)

    async def UserAdd(self, request: Any) -> Any:
        """Create a user. Like etcd, ignore `hashedPassword`."""
        password = None if request.options.no_password else await self._hash(request.password)
        header = await self._change(lambda x: x.add_user(request.name, password))
        return pb.AuthUserAddResponse(header=header)

    async def UserGet(self, request: Any) -> Any:
        """List the roles of a user."""
        header, accounts = await self._read()
        return pb.AuthUserGetResponse(header=header, roles=accounts.user(request.name).roles)

    async def UserList(self, request: Any) -> Any:
        """List the users."""
        header, accounts = await self._read()
        return pb.AuthUserListResponse(header=header, users=sorted(accounts.users))

    async def UserDelete(self, request: Any) -> Any:
        """Remove a user."""
        header = await self._change(lambda x: x.delete_user(request.name))
        return pb.AuthUserDeleteResponse(header=header)

    async def UserChangePassword(self, request: Any) -> Any:
        """Set a password. As in etcd, an empty one locks the user out."""
        if request.hashedPassword:
            text = "raftdeck does not accept hashedPassword; send the field password instead"
            raise CallError(StatusCode.UNIMPLEMENTED, text, prefix="")
        password = await self._hash(request.password) if request.password else b""
        header = await self._change(lambda x: x.change_password(request.name, password))
        return pb.AuthUserChangePasswordResponse(header=header)

    async def UserGrantRole(self, request: Any) -> Any:
        """Give a user a role."""
        header = await self._change(lambda x: x.grant_role(request.user, request.role))
        return pb.AuthUserGrantRoleResponse(header=header)

    async def UserRevokeRole(self, request: Any) -> Any:
        """Take a role from a user."""
        header = await self._change(lambda x: x.revoke_role(request.name, request.role))
        return pb.AuthUserRevokeRoleResponse(header=header)

    async def RoleAdd(self, request: Any) -> Any:
        """Create a role."""
        return pb.AuthRoleAddResponse(header=await self._change(lambda x: x.add_role(request.name)))

    async def RoleGet(self, request: Any) -> Any:
        """List the permissions of a role."""
        header, accounts = await self._read()
        granted = accounts.role(request.role)
        if request.role == ROOT:
            granted = [Permission(READ_WRITE, b"", b"\0")]
        listed = [{"permType": one.kind, "key": one.key, "range_end": one.end} for one in granted]
        return pb.AuthRoleGetResponse(header=header, perm=listed)

    async def RoleList(self, request: Any) -> Any:
        """List the roles."""
        header, accounts = await self._read()
        return pb.AuthRoleListResponse(header=header, roles=sorted(accounts.roles))

    async def RoleDelete(self, request: Any) -> Any:
        """Remove a role."""
        header = await self._change(lambda x: x.delete_role(request.role))
        return pb.AuthRoleDeleteResponse(header=header)

    async def RoleGrantPermission(self, request: Any) -> Any:
        """Give a role a permission."""
        if not request.HasField("perm"):
            raise AuthError(Reason.NO_PERMISSION_GIVEN)
        new = Permission(request.perm.permType, request.perm.key, request.perm.range_end)
        header = await self._change(lambda x: x.grant_permission(request.name, new))
        return pb.AuthRoleGrantPermissionResponse(header=header)

    async def RoleRevokePermission(self, request: Any) -> Any:
        """Take a permission from a role."""
        keys = request.key, request.range_end
        header = await self._change(lambda x: x.revoke_permission(request.role, *keys))
        return pb.AuthRoleRevokePermissionResponse(header=header)

    async def _hash(self, password: str) -> bytes:
        if len(password.encode()) > BCRYPT_BYTES_MAX:
            text = f"password length exceeds {BCRYPT_BYTES_MAX} bytes"
            raise CallError(StatusCode.UNKNOWN, text, prefix="bcrypt: ")
        return await hash_password(password)

    async def _read(self) -> tuple[Fields, Accounts]:
        revision = await self._member.as_proposal(self._cache.read)
        return self._member.header(revision), self._cache.accounts

    async def _change(self, edit: Callable[[Accounts], None]) -> Fields:
        return self._member.header(await self._cache.change(edit))
