"""Tokens that behave like etcd's default ("simple") ones.

Every member accepts a new token, also one that was down, because in etcd a login is an entry of the log. Each member
forgets it when it has not seen it for five minutes, and when its process ends. A new password, the deletion of the user
and `auth disable` end it everywhere.

A token names its user, its time of issue and the log index of its login, and is signed. So no token is stored, and a
gateway only remembers when it last saw each one. All gateways run on one machine, and share its clock.
"""

import hmac
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from cluster.services.etcd.auth.accounts import Accounts
from cluster.services.etcd.auth.errors import AuthError, Reason
from node.system import cluster_time

TTL_NS: Final = 300 * 10**9
"""etcd's `--auth-token-ttl`."""
REMEMBERED_MAX: Final = 100_000
"""About 25 MB. In five minutes, a gateway can check some 12,000 passwords."""


class Tokens:
    """The tokens at one gateway."""

    def __init__(
        self, now_ns: Callable[[], int] = cluster_time.unix_ns, *, down_since_ns: int = 0
    ) -> None:
        """`down_since_ns` is the Unix time at which the gateway's last process ended; 0 if there was none."""
        self._now_ns = now_ns
        self._started_ns = now_ns()
        self._valid_from_ns = down_since_ns or self._started_ns
        self._seen_ns: OrderedDict[str, int] = OrderedDict()
        """The least recently used token comes first."""

    def issue(self, accounts: Accounts, user: str, index: int) -> str:
        """Return a new token, for a login that the log holds at or before `index`."""
        now_ns = self._now_ns()
        token = _signed(accounts, user, now_ns, index)
        self._remember(token, now_ns)
        return token

    def user_of(self, accounts: Accounts, token: str) -> str:
        """Return the user of a valid token, and extend its life. Raises `AuthError`."""
        try:
            name, issued, index, _ = token.split(".")
            user, issued_ns = bytes.fromhex(name).decode(), int(issued)
            expected = _signed(accounts, user, issued_ns, int(index))
        except ValueError, KeyError:
            raise AuthError(Reason.INVALID_TOKEN) from None
        now_ns = self._now_ns()
        is_genuine = token.isascii() and hmac.compare_digest(token, expected)
        is_idle = now_ns - self._seen_ns.get(token, max(issued_ns, self._started_ns)) > TTL_NS
        if not is_genuine or is_idle or issued_ns < self._valid_from_ns:
            raise AuthError(Reason.INVALID_TOKEN)
        self._remember(token, now_ns)
        return user

    def expire(self) -> int:
        """Refuse all tokens that exist now. Return how many of them this gateway has seen recently."""
        self._valid_from_ns = self._now_ns()
        count = sum(self._valid_from_ns - seen <= TTL_NS for seen in self._seen_ns.values())
        self._seen_ns.clear()
        return count

    def _remember(self, token: str, now_ns: int) -> None:
        self._seen_ns[token] = now_ns
        self._seen_ns.move_to_end(token)
        if len(self._seen_ns) > REMEMBERED_MAX:
            self._seen_ns.popitem(last=False)


def index_of(token: str) -> int:
    """Return the index that a member must have applied before it accepts a valid token."""
    return int(token.split(".")[2])


def _signed(accounts: Accounts, user: str, issued_ns: int, index: int) -> str:
    claim = f"{user.encode().hex()}.{issued_ns}.{index}"
    key = accounts.secret + (accounts.users[user].password or b"")
    return f"{claim}.{hmac.digest(key, claim.encode(), 'sha256')[:16].hex()}"
