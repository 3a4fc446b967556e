"""Whom a port serves. Without root, the guard is told that somebody else owns the cluster."""

import contextlib
import os
import socket
import struct
import sys
from types import SimpleNamespace

import pytest

from cluster.common.files.refusals import REFUSALS_MAX, Refusal, name_of, read_refusals
from cluster.external.proxy.guard import Guard
from node.system.socket_users import SocketUsers
from node.system.sockets import peer_has_closed
from tests.support.refusals import NOBODY, acting_as_nobody
from tests.support.waiting import until

USER = os.geteuid() or NOBODY
"""Whose sockets `call` makes. Never root, whom every port serves."""


@pytest.fixture
def call():
    """Return a function that makes a connection of `USER`, and returns the caller's end and the port's."""
    as_user = contextlib.nullcontext if os.geteuid() else acting_as_nobody
    with contextlib.ExitStack() as stack:

        def connect(family=socket.AF_INET, host="127.0.0.1"):
            server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            with as_user():
                caller = stack.enter_context(socket.socket(family))
            caller.connect((host, server.getsockname()[1]))
            return caller, stack.enter_context(server.accept()[0])

        yield connect


@pytest.fixture
def guard_of(tmp_path, monkeypatch):
    def make(open_to="owner", owner=USER + 1):
        with monkeypatch.context() as patch:
            patch.setattr(os, "geteuid", lambda: owner)
            return Guard(tmp_path, open_to)

    return make


@pytest.mark.parametrize(
    ("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::ffff:127.0.0.1")]
)
@pytest.mark.parametrize("has_netlink", [True, False])
def test_the_user_of_a_caller_is_found(monkeypatch, family, host, has_netlink):
    if not has_netlink:
        monkeypatch.delattr(socket, "AF_NETLINK", raising=False)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket(family) as caller:
        caller.connect((host, server.getsockname()[1]))
        ends = ("127.0.0.1", caller.getsockname()[1]), server.getsockname()
        assert SocketUsers().user_of(*ends) == os.geteuid()
        caller.close()
        server.close()
        assert SocketUsers().user_of(*ends) in ("closed", "unknown")


def test_a_listener_at_the_port_of_a_caller_is_not_taken_for_it():
    with socket.create_server(("127.0.0.1", 0)) as other:
        assert SocketUsers().user_of(other.getsockname(), ("127.0.0.1", 1)) in ("closed", "unknown")


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
class TestOnLinux:
    def test_only_the_owner_and_the_named_users_are_served(self, call, guard_of):
        _, link = call()
        assert guard_of(owner=USER).admits(link)
        for open_to in ("all", str(USER), f"no-such-user,{name_of(USER)}"):
            assert guard_of(open_to).admits(link)
        for open_to in ("owner", str(USER + 2), "no-such-user"):
            assert not guard_of(open_to).admits(link)

    def test_a_refusal_is_reported_once_with_its_remedy(self, call, guard_of, tmp_path, capfd):
        _, link = call()
        for guard in (guard_of(), guard_of()):
            assert not any(guard.admits(link) for _ in range(3))
        assert read_refusals(tmp_path) == [Refusal(name_of(USER), link.getsockname()[1])]
        (line,) = capfd.readouterr().err.splitlines()
        assert line.endswith(f"--open-to {name_of(USER)}")

    def test_the_reports_are_bounded(self, call, guard_of, tmp_path, capfd):
        for _ in range(REFUSALS_MAX + 3):
            assert not guard_of().admits(call()[1])
        assert len(read_refusals(tmp_path)) == REFUSALS_MAX
        assert len(capfd.readouterr().err.splitlines()) == REFUSALS_MAX

    @pytest.mark.parametrize("resets", [False, True])
    def test_a_caller_that_has_closed_is_not_taken_for_root(self, call, guard_of, resets):
        caller, link = call()
        caller.sendall(b"request")
        caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
        ends, users = (link.getpeername(), link.getsockname()), SocketUsers()
        caller.close()
        until(lambda: users.user_of(*ends) == "closed")
        assert not guard_of().admits(link)

    def test_a_half_close_hides_nobody(self, call, guard_of):
        caller, link = call()
        caller.shutdown(socket.SHUT_WR)
        until(lambda: peer_has_closed(link))
        assert not guard_of().admits(link)

    def test_a_check_whether_the_port_is_open_is_no_refusal(self, call, guard_of, capfd):
        caller, link = call()
        ends, users = (link.getpeername(), link.getsockname()), SocketUsers()
        caller.close()
        until(lambda: users.user_of(*ends) == "closed")
        assert guard_of().admits(link)
        assert not capfd.readouterr().err


def test_a_caller_whose_user_cannot_be_told_is_refused(call, guard_of, tmp_path, monkeypatch):
    monkeypatch.delattr(socket, "AF_NETLINK", raising=False)
    monkeypatch.setattr("psutil.pids", list)
    _, link = call()
    assert not guard_of(owner=USER).admits(link)
    assert read_refusals(tmp_path) == [Refusal(None, link.getsockname()[1])]
    assert guard_of("all").admits(link)


@pytest.mark.parametrize("spelling", ["::127.0.0.1", "::7f00:1", "::ffff:7f00:1"])
def test_the_owner_is_found_however_the_system_spells_the_address(monkeypatch, spelling):
    listed = SimpleNamespace(laddr=(spelling, 40_000), raddr=(spelling, 2379))
    monkeypatch.delattr(socket, "AF_NETLINK", raising=False)
    monkeypatch.setattr("psutil.pids", lambda: [os.getpid()])
    monkeypatch.setattr("psutil.Process.net_connections", lambda *_: [listed])
    users = SocketUsers()
    assert users.user_of(("127.0.0.1", 40_000), ("127.0.0.1", 2379)) == os.geteuid()
    assert users.user_of(("127.0.0.2", 40_000), ("127.0.0.1", 2379)) == "unknown"


def test_a_caller_without_a_socket_on_this_system_is_told_the_option(guard_of):
    """So it is with a Windows browser under WSL 2."""
    assert "--open-to all" in guard_of().refusal(("127.0.0.1", 1), ("127.0.0.1", 2))
