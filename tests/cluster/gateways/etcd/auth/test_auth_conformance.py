"""The same requests about users, and the same odd JSON, go to a real etcd and to raftdeck."""

import contextlib
import subprocess
from http.client import HTTPConnection
from random import Random

import pytest
from google.protobuf.json_format import MessageToDict

from cluster import ClusterSpec, LocalCluster
from cluster.bench.peers.etcd import find_etcd
from cluster.bench.peers.side import PeerSide, Product
from tests.cluster.gateways.etcd.auth.caller import WAIT_S, Caller

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(find_etcd() is None, reason="not installed: etcd"),
]
OWN_VALUES = {"Status", "MemberList", "Hash", "HashKV", "Snapshot", "LeaseTimeToLive", "Authenticate"}  # fmt: skip
"""Of these methods, only errors are compared."""
CALLERS = (None, "forged", "empty", "bob", "ann", "root")


@pytest.fixture
def both(home):
    spec = ClusterSpec("users", home / "data", 1, etcd=True, etcd_port=0, strict=True)
    with (
        PeerSide(Product(find_etcd()), home / "etcd", 1) as real,
        LocalCluster.launch(spec) as cluster,
    ):
        cluster.wait_ready(WAIT_S)
        yield f"127.0.0.1:{real.ports[0]}", cluster.etcd_endpoints()[1]


def login(name, password="p"):
    return None, "Authenticate", {"name": name, "password": password}


def setting_up():
    yield None, "AuthEnable", {}
    yield None, "AuthDisable", {}
    for name in ("root", "ann", "bob", "ann", ""):
        yield None, "UserAdd", {"name": name, "password": "p"}
    yield None, "UserAdd", {"name": "mute", "options": {"no_password": True}}
    for name in ("r", "s", "r", "", "root"):
        yield None, "RoleAdd", {"name": name}
    yield None, "AuthEnable", {}
    for user, role in (("root", "root"), ("ann", "s"), ("ann", "r"), ("ann", "r"), ("x", "r"), ("ann", "x")):  # fmt: skip
        yield None, "UserGrantRole", {"user": user, "role": role}
    everything = {"permType": "READWRITE", "key": b"l", "range_end": b"m"}
    yield None, "RoleGrantPermission", {"name": "r", "perm": everything}
    yield None, "RoleGrantPermission", {"name": "r"}
    yield login("root")
    yield None, "AuthEnable", {}
    yield from map(login, ("root", "ann", "bob", "mute", "x", ""))
    yield login("ann", "wrong")


def every_method(who):
    yield "root", "LeaseGrant", {"ID": 7, "TTL": 600}
    yield "root", "Put", {"key": b"l", "lease": 7}
    leader = {"name": b"le", "key": b"le/7", "rev": 1, "lease": 7}
    member = {"ID": 99}
    for method, fields in (
        *((name, {}) for name in (
            "AuthEnable", "AuthStatus", "UserList", "RoleList", "Status", "MemberList", "Alarm", "Hash", "HashKV",
            "Defragment", "Snapshot", "LeaseLeases", "Put", "Range", "Txn", "UserGet", "RoleGet", "MemberAdd",
        )),
        ("UserGet", {"name": "ann"}), ("RoleGet", {"role": "r"}), ("RoleGet", {"role": "root"}),
        ("UserDelete", {"name": "root"}), ("RoleDelete", {"role": "root"}), ("RoleAdd", {"name": "t"}),
        ("UserRevokeRole", {"name": "root", "role": "root"}), ("UserRevokeRole", {"name": "bob", "role": "r"}),
        ("UserChangePassword", {"name": "x"}), ("MemberRemove", member), ("MemberPromote", member),
        ("MoveLeader", {"targetID": 99}), ("Compact", {"revision": 1}), ("LeaseGrant", {"ID": 7, "TTL": 600}),
        ("LeaseKeepAlive", {"ID": 7}), ("LeaseTimeToLive", {"ID": 7}), ("LeaseRevoke", {"ID": 99}),
        ("Lock", {"name": b"lo", "lease": 7}), ("Unlock", {"key": b"lo/7"}), ("Campaign", {"name": b"le", "lease": 7}),
        ("Leader", {"name": b"le"}), ("Observe", {"name": b"le"}), ("Proclaim", {"leader": leader}),
        ("Resign", {"leader": leader}), ("LeaseRevoke", {"ID": 7}),
    ):  # fmt: skip
        yield who, method, fields


def random_requests(draw):
    def keys():
        key, end = sorted(draw.sample([b"a", b"b", b"b\0", b"c", b"d", b"e"], 2))
        return {"key": key, "range_end": draw.choice([b"", b"", end, end, b"\0"])}

    def step():
        previous = {"prev_kv": draw.random() < 0.3}
        put = {"key": keys()["key"], "lease": draw.choice([0, 8]), **previous}
        return draw.choice([("range", keys()), ("put", put), ("delete_range", keys() | previous)])

    def branch():
        kind, fields = step()
        return [{f"request_{kind}": fields}][: draw.randrange(2)]

    for turn in range(100):
        role = "rs"[turn // 6 % 2]
        if turn % 6 == 0:  # with more permissions in a role, Go's sort is not stable
            yield "root", "RoleDelete", {"role": role}
            yield "root", "RoleAdd", {"name": role}
            yield "root", "UserGrantRole", {"user": "ann", "role": role}
            yield "ann", "LeaseRevoke", {"ID": 8}
            yield "ann", "LeaseGrant", {"ID": 8, "TTL": 600}
        permission = {"permType": draw.randrange(3), **keys()}
        yield "root", "RoleGrantPermission", {"name": role, "perm": permission}
        yield "root", "RoleRevokePermission", {"role": role, **keys()}
        yield "ann", "RoleGet", {"role": role}
        for kind, fields in (step(), step(), step()):
            yield draw.choice([*CALLERS, *6 * ["ann"]]), kind.title().replace("_", ""), fields
        compare = [keys()][: draw.randrange(2)]
        yield "ann", "Txn", {"compare": compare, "success": branch(), "failure": branch()}
        if (watched := keys())["range_end"] != b"\0":  # of such a watch, etcd checks only the key
            yield "ann", "Watch", {"create_request": watched}


def ending_tokens():
    yield "ann", "UserChangePassword", {"name": "ann", "password": "q"}
    yield "root", "UserChangePassword", {"name": "ann", "password": "q"}
    yield "root", "UserDelete", {"name": "bob"}
    yield from ((who, "UserGet", {"name": who}) for who in ("ann", "bob"))
    yield from (login("ann"), login("ann", "q"))
    yield "root", "UserRevokeRole", {"name": "ann", "role": "r"}
    yield "ann", "UserGet", {"name": "ann"}
    yield "ann", "AuthDisable", {}
    yield "ann", "MemberAdd", {"peerURLs": ["unix://nobody:1"]}
    yield "root", "UserChangePassword", {"name": "ann"}
    yield login("ann", "")
    yield "ann", "UserGet", {"name": "ann"}
    yield "root", "AuthDisable", {}
    # Without a token, because etcd ignores one while authentication is disabled only since 3.5.10.
    yield from ((None, method, {}) for method in ("AuthStatus", "AuthEnable"))
    yield "root", "AuthStatus", {}


def answers(address, requests):
    tokens = {"forged": "abc.1", "empty": ""}
    with Caller(address) as call:
        for who, method, fields in requests:
            answer = call(method, tokens.get(who), **fields)
            if isinstance(answer, str):
                yield answer
                continue
            if method == "Authenticate":
                tokens[fields["name"]] = answer.token
            if method == "Watch":
                answer.watch_id = 0  # etcd 3.5.1 gives a denied watch the id 0, and 3.5.13 gives -1
            described = MessageToDict(answer) | {"header": answer.header.revision}
            yield "ok" if method in OWN_VALUES else described


@pytest.mark.long("etcd")
def test_users_get_the_same_answers(both):
    of_all = (request for who in CALLERS for request in every_method(who))
    requests = [*setting_up(), *of_all, *random_requests(Random(1)), *ending_tokens()]
    rows = zip(requests, *(answers(address, requests) for address in both), strict=True)
    different = [f"{sent}: etcd {real}, ours {ours}" for sent, real, ours in rows if real != ours]
    print(f"{len(requests)} requests", *different, sep="\n")
    assert not different


@pytest.mark.long("programs")
def test_etcdctl_prints_the_same(both):
    def run(address, line):
        tool = [find_etcd().with_name("etcdctl"), f"--endpoints={address}", "--command-timeout=60s", "--dial-timeout=60s"]  # fmt: skip
        done = subprocess.run([*tool, *line.split()], capture_output=True, text=True, check=False)
        return done.returncode, done.stdout, [x for x in done.stderr.split("\n") if x[:1] != "{"]

    for line in (
        "user add root:p", "user add ann:p", "role add r", "role grant-permission r readwrite a/ --prefix",
        "user grant-role ann r", "auth enable", "put a/1 x", "--user=ann:p put a/1 x", "--user=ann:p get b",
        "--user=ann:q get a/1", "--user=ann:p user get ann --detail", "--user=ann:p lock a/l true",
        "--user=root:p auth status", "--user=root:p auth disable", "--user=ann:p get a/1",
    ):  # fmt: skip
        assert run(both[1], line) == run(both[0], line), line


@pytest.mark.long("etcd")
def test_json_is_refused_and_accepted_alike(both):
    def status(address, path, body):
        with contextlib.closing(HTTPConnection(address, timeout=WAIT_S)) as connection:
            connection.request("POST", f"/v3/{path}", body)
            return connection.getresponse().status

    values = (
        '1|1.0|1e0|"1"|"1.0"|"1e0"|"+1"|"01"|"0_1"|" 1"|"-0"|""|true|"true"|null|[1]|[]|[300]|{}|NaN|1e999|"KEY"|"key"'
        '|"Yg"|"Yg=="|"Yg==="|"YWJj="|"-_8="|99999999999999999999'
    )
    fields = ("limit", "sort_target", "keys_only", "range_end", "unknown")
    places = [
        *(("kv/range", f'{{"key": "YQ==", "{field}": %s}}') for field in fields),
        ("maintenance/alarm", '{"memberID": %s}'), ("auth/role/add", '{"name": %s}'), ("kv/txn", "%s"),
        ("kv/txn", '{"compare": [{"key": "YQ==", "version": %s}]}'), ("kv/txn", '{"success": %s}'),
    ]  # fmt: skip
    requests = [(path, body % value) for path, body in places for value in values.split("|")]
    assert [x for x in requests if status(both[0], *x) != status(both[1], *x)] == []
