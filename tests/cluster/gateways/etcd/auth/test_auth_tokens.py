"""The life of a token, on a clock that the test moves."""

import pytest

from cluster.gateways.etcd.auth.accounts import Accounts, User
from cluster.gateways.etcd.auth.errors import AuthError
from cluster.gateways.etcd.auth.tokens import Tokens

ACCOUNTS = Accounts(secret=b"s", users={"ann": User(b"1", []), "bob": User(b"1", [])})


def test_a_token_expires_at_each_port_that_has_not_seen_it_for_five_minutes():
    now_s = 0
    busy, idle = (Tokens(lambda: now_s * 10**9) for _ in range(2))
    token = idle.issue(ACCOUNTS, "ann")
    for _ in range(2):
        now_s += 299
        assert busy.user_of(ACCOUNTS, token) == "ann"
    with pytest.raises(AuthError, match="invalid auth token"):
        idle.user_of(ACCOUNTS, token)
    now_s += 301
    with pytest.raises(AuthError, match="invalid auth token"):
        busy.user_of(ACCOUNTS, token)
    assert busy.expire() == 0


def test_a_changed_or_malformed_token_is_invalid():
    tokens = Tokens(lambda: 0)
    token = tokens.issue(ACCOUNTS, "ann")
    renamed = token.replace(b"ann".hex(), b"bob".hex())
    for bad in ("", "..", "ff.0.", token[:-1], f"{token}é", token.replace(".0.", ".1."), renamed):
        with pytest.raises(AuthError, match="invalid auth token"):
            tokens.user_of(ACCOUNTS, bad)
