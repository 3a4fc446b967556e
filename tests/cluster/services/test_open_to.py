"""Every port of a cluster serves only its owner, until `--open-to` names more users."""

import contextlib
import json
import os
import socket
import subprocess

import grpc
import pytest

from cluster.common.exits import UsageError
from cluster.common.files.refusals import name_of
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.services.backup.restore import new_cluster
from cluster.services.common.listening import FLIGHT_SERVICE
from tests.support.commands import RAFTDECK, run_raftdeck
from tests.support.refusals import NOBODY, acting_as_nobody, need_another_user, need_namespaces

GET = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"
API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000001 ffff")


def answer_to(address, request, as_user):
    with as_user():
        link = socket.socket()
    with link, contextlib.suppress(ConnectionError):
        link.settimeout(60)
        link.connect(("127.0.0.1", port_of(address)))
        link.sendall(request)
        return link.recv(1_024)
    return b""


def port_of(address):
    return int(address.removesuffix("/metrics").rpartition(":")[2])


def flight_serves(address, as_user):
    options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
    with grpc.insecure_channel(address.removeprefix("grpc://"), options) as channel:
        with as_user():
            grpc.channel_ready_future(channel).result(60)
        call = channel.unary_stream(f"/{FLIGHT_SERVICE}/ListFlights")(b"", timeout=60)
        assert call.code() in (grpc.StatusCode.OK, grpc.StatusCode.PERMISSION_DENIED)
        return call.code() == grpc.StatusCode.OK


def served(told, as_user):
    requests = {
        told["endpoints"]["etcd"]["n1"]: GET,
        told["endpoints"]["kafka"]["n1"]: API_VERSIONS,
        told["registry"]: GET,
        told["metrics"]: GET,
    }
    found = {port_of(x): bool(answer_to(x, request, as_user)) for x, request in requests.items()}
    return found | {port_of(told["flight"]): flight_serves(told["flight"], as_user)}


@pytest.mark.process
@pytest.mark.long(30)
def test_another_user_is_refused_at_every_port_until_the_owner_allows_it(home):
    need_another_user()
    names = ("etcd", "kafka", "registry", "flight")
    flags = [word for name in names for word in (f"--{name}", f"--{name}-port", "0")]
    up = "up", "-n", "1", "--detach", "--json", "--metrics", "0", *flags
    try:
        told = json.loads(run_raftdeck(*up).stdout)
        assert all(served(told, contextlib.nullcontext).values())
        assert "refused" not in run_raftdeck("status").stderr
        ports = served(told, acting_as_nobody)
        assert not any(ports.values())
        assert f"--open-to {name_of(NOBODY)}" in run_raftdeck("status").stderr
        refused = json.loads(run_raftdeck("status", "--json").stdout)["refused"]
        assert refused == [{"user": name_of(NOBODY), "port": port} for port in ports]
        with open(f"{told['data_dir']}/supervisor.log", encoding="utf-8") as log:
            assert log.read().count("--open-to") == len(ports)
        run_raftdeck("down")
        assert not os.path.exists(told["run_dir"])
        told = json.loads(run_raftdeck(*up, "--open-to", name_of(NOBODY)).stdout)
        assert all(served(told, acting_as_nobody).values())
    finally:
        run_raftdeck("down")


@pytest.mark.process
@pytest.mark.long(10)
def test_the_token_of_the_web_dashboard_is_not_enough_for_another_user(raftdeck):
    need_another_user()
    with raftdeck.cluster(1) as cluster:
        words = [*RAFTDECK, "serve", "--port", "0"]
        with subprocess.Popen(
            [*words, "--cluster", cluster.spec.name], stdout=subprocess.PIPE
        ) as server:
            try:
                _, _, address, token, _ = server.stdout.readline().decode().split("/")
                request = GET.replace(b"/", f"/{token}/".encode(), 1)
                assert b" 200 " in answer_to(address, request, contextlib.nullcontext)
                assert b" 403 " in answer_to(address, request, acting_as_nobody)
            finally:
                server.terminate()


@pytest.mark.process
@pytest.mark.long(10)
@pytest.mark.parametrize("network", ["proxy", "packets"])
def test_another_user_is_refused_in_front_of_a_real_server(home, tmp_path, network):
    need_another_user()
    if network == "packets":
        need_namespaces("unshare", "--net", "true")
    recipe = tmp_path / "web.toml"
    recipe.write_text(
        'ports = ["client"]\n'
        '[[run]]\ncommand = "{python} -m http.server -b {host} {listen.client}"\n'
    )
    try:
        done = run_raftdeck(
            "up", "-n", "1", "-d", "--json", "--server", recipe, "--network", network
        )
        assert done.returncode == 0, done.stderr
        address = json.loads(done.stdout)["endpoints"]["client"]["n1"]
        assert answer_to(address, GET, contextlib.nullcontext)
        assert not answer_to(address, GET, acting_as_nobody)
        assert f"--open-to {name_of(NOBODY)}" in run_raftdeck("status").stderr
    finally:
        run_raftdeck("down")


@pytest.mark.parametrize("value", ["", "a,,b", "a b", 7, ["a"]])
def test_a_wrong_list_of_users_is_refused(tmp_path, value):
    with pytest.raises(UsageError, match=r"open_to: .* is not `owner`, `all`, or users"):
        ClusterSpec("a", tmp_path, open_to=value)


@pytest.mark.process
def test_no_cluster_starts_for_a_user_who_does_not_exist(home):
    with pytest.raises(UsageError, match="no user 'no-such-user'"):
        LocalCluster.launch(ClusterSpec("a", home / "a", 1, open_to="0,no-such-user"))


def test_a_backup_opens_no_port_to_other_users(tmp_path):
    old = ClusterSpec("a", tmp_path, open_to="all")
    assert new_cluster(old, "b", tmp_path, 3).open_to == "owner"
