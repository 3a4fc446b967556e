"""The life of a token, on a clock that the test moves."""

import pytest

from cluster.services.etcd.auth.accounts import Accounts, User
from cluster.services.etcd.auth.errors import AuthError
from cluster.services.etcd.auth.tokens import Tokens

ACCOUNTS = Accounts(secret=b"s", users={"ann": User(b"1", []), "bob": User(b"1", [])})


def test_a_token_expires_at_each_port_that_has_not_seen_it_for_five_minutes():
    now_s = 0
    busy, idle = (Tokens(lambda: now_s * 10**9) for _ in range(2))
    token = idle.issue(ACCOUNTS, "ann", 7)
    for _ in range(2):
        now_s += 299
        assert busy.user_of(ACCOUNTS, token) == "ann"
    with pytest.raises(AuthError, match="invalid auth token"):
        idle.user_of(ACCOUNTS, token)
    now_s += 301
    with pytest.raises(AuthError, match="invalid auth token"):
        busy.user_of(ACCOUNTS, token)
    assert busy.expire() == 0


def test_a_restarted_port_takes_the_tokens_from_its_downtime_and_no_earlier_one():
    earlier, while_down = (Tokens(lambda x=x: x * 10**9).issue(ACCOUNTS, "ann", 7) for x in (1, 3))
    restarted = Tokens(lambda: 900 * 10**9, down_since_ns=2 * 10**9)
    assert restarted.user_of(ACCOUNTS, while_down) == "ann"
    with pytest.raises(AuthError, match="invalid auth token"):
        restarted.user_of(ACCOUNTS, earlier)


def test_a_changed_or_malformed_token_is_invalid():
    tokens = Tokens(lambda: 0)
    token = tokens.issue(ACCOUNTS, "ann", 7)
    renamed = token.replace(b"ann".hex(), b"bob".hex())
    edited = token.replace(".0.", ".1."), token.replace(".7.", ".6.")
    for bad in ("", "..", "ff.0.7.", token[:-1], f"{token}é", *edited, renamed):
        with pytest.raises(AuthError, match="invalid auth token"):
            tokens.user_of(ACCOUNTS, bad)
