"""Users, roles and permissions, and etcd's rules for changing them. There is no I/O here.

`Accounts` is stored as msgpack with the names of its fields, so never rename one.
"""

from bisect import bisect_left, insort
from operator import attrgetter
from typing import Final

import msgspec

from cluster.services.etcd.auth.errors import AuthError, Reason
from node.kv.model import upper_bound

ROOT: Final = "root"
"""The user that must exist, and the role that may do everything even if it does not exist."""
READ: Final = 0
WRITE: Final = 1
READ_WRITE: Final = 2
_KEY: Final = attrgetter("key")


class Permission(msgspec.Struct, frozen=True):
    """`READ`, `WRITE` or `READ_WRITE` for a range."""

    kind: int
    key: bytes
    end: bytes


class User(msgspec.Struct):
    """`password` is a hash (`passwords`). None: the user can never have a password."""

    password: bytes | None
    roles: list[str]


class Accounts(msgspec.Struct):
    """All users and roles. The methods raise `AuthError`."""

    revision: int = 1
    """etcd's `authRevision`."""
    secret: bytes = b""
    """Signs the tokens. Empty while authentication is disabled."""
    users: dict[str, User] = msgspec.field(default_factory=dict)
    roles: dict[str, list[Permission]] = msgspec.field(default_factory=dict)

    def user(self, name: str) -> User:
        """Return a user."""
        if name not in self.users:
            raise AuthError(Reason.USER_NOT_FOUND)
        return self.users[name]

    def role(self, name: str) -> list[Permission]:
        """Return the permissions of a role, sorted by key."""
        if name not in self.roles:
            raise AuthError(Reason.ROLE_NOT_FOUND)
        return self.roles[name]

    def has_role(self, user: str, role: str) -> bool:
        """Tell whether a user exists and has a role."""
        return user in self.users and role in self.users[user].roles

    def permits(self, user: str, kind: int, key: bytes, end: bytes) -> bool:
        """Tell whether the permissions of all roles of a user together cover a range."""
        granted = sorted(
            (one.key, upper_bound(one.key, one.end))
            for role in self.user(user).roles
            for one in self.roles.get(role, ())
            if one.kind in (kind, READ_WRITE)
        )
        uncovered, needed = key, upper_bound(key, end)
        for first, bound in granted:
            if first <= uncovered < bound:
                if bound >= needed:
                    return True
                uncovered = bound
        return False

    def enable(self, secret: bytes) -> None:
        """Require tokens. As in etcd, this alone keeps the revision."""
        if ROOT not in self.users:
            raise AuthError(Reason.NO_ROOT_USER)
        if not self.has_role(ROOT, ROOT):
            raise AuthError(Reason.NO_ROOT_ROLE)
        self.secret = self.secret or secret

    def disable(self) -> None:
        """Let everybody do everything, and invalidate all tokens."""
        self.revision += bool(self.secret)
        self.secret = b""

    def add_user(self, name: str, password: bytes | None) -> None:
        """Create a user without roles."""
        if not name:
            raise AuthError(Reason.USER_EMPTY)
        if name in self.users:
            raise AuthError(Reason.USER_EXISTS)
        self.users[name] = User(password, [])
        self.revision += 1

    def delete_user(self, name: str) -> None:
        """Remove a user."""
        self._protect_root(name)
        self.user(name)
        del self.users[name]
        self.revision += 1

    def change_password(self, name: str, password: bytes) -> None:
        """Replace the hash of a password, which invalidates the user's tokens."""
        if (user := self.user(name)).password is not None:
            user.password = password
        self.revision += 1

    def grant_role(self, name: str, role: str) -> None:
        """Give a user a role."""
        user = self.user(name)
        if role != ROOT:
            self.role(role)
        if role not in user.roles:
            insort(user.roles, role)
            self.revision += 1

    def revoke_role(self, name: str, role: str) -> None:
        """Take a role from a user."""
        self._protect_root(name, role)
        if role not in (roles := self.user(name).roles):
            raise AuthError(Reason.ROLE_NOT_GRANTED)
        roles.remove(role)
        self.revision += 1

    def add_role(self, name: str) -> None:
        """Create a role without permissions."""
        if not name:
            raise AuthError(Reason.ROLE_EMPTY)
        if name in self.roles:
            raise AuthError(Reason.ROLE_EXISTS)
        self.roles[name] = []
        self.revision += 1

    def delete_role(self, name: str) -> None:
        """Remove a role, also from its users."""
        self._protect_root(name)
        self.role(name)
        del self.roles[name]
        for user in self.users.values():
            user.roles = [role for role in user.roles if role != name]
        self.revision += 1

    def grant_permission(self, role: str, new: Permission) -> None:
        """Add a permission. Like etcd, replace only the first one with its key, if that has the same range."""
        if not new.key or new.key >= upper_bound(new.key, new.end):
            raise AuthError(Reason.INVALID_CHANGE)
        granted = self.role(role)
        at = bisect_left(granted, new.key, key=_KEY)
        if at < len(granted) and (granted[at].key, granted[at].end) == (new.key, new.end):
            granted[at] = new
        else:
            insort(granted, new, key=_KEY)
        self.revision += 1

    def revoke_permission(self, role: str, key: bytes, end: bytes) -> None:
        """Remove the permissions for exactly this range."""
        kept = [one for one in self.role(role) if (one.key, one.end) != (key, end)]
        if kept == self.roles[role]:
            raise AuthError(Reason.PERMISSION_NOT_GRANTED)
        self.roles[role] = kept
        self.revision += 1

    def _protect_root(self, *names: str) -> None:
        if self.secret and set(names) == {ROOT}:
            raise AuthError(Reason.INVALID_CHANGE)
