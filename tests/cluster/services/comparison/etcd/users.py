"""Episodes about users, roles and tokens."""

from tests.cluster.services.comparison.etcd.client import connected, received

CALLERS = (None, "forged", "empty", "bob", "ann", "root")


def login(name, password="p"):
    return None, "Authenticate", {"name": name, "password": password}


def setting_up():
    yield None, "AuthEnable", {}
    yield None, "AuthDisable", {}
    for name in ("root", "ann", "bob", "ann", ""):
        yield None, "UserAdd", {"name": name, "password": "p"}
    yield None, "UserAdd", {"name": "ann", "password": 73 * "p"}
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
        ("LeaseTimeToLive", {"ID": 7, "keys": True}), ("Alarm", {"action": "DEACTIVATE", "alarm": "NOSPACE"}),
        ("MemberList", {"linearizable": True}), ("Watch", {"create_request": {"key": b"l"}}),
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
        yield "ann", "Txn", {"success": [{"request_txn": {"failure": branch()}}]}
        yield "ann", "Watch", {"create_request": keys()}
        yield "ann", *draw.choice([("LeaseKeepAlive", {"ID": 8}), ("LeaseTimeToLive", {"ID": 8, "keys": True}), ("LeaseLeases", {})])  # fmt: skip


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
    yield from (("root", method, {}) for method in ("AuthStatus", "AuthEnable"))
    yield "root", "AuthStatus", {}


def open_renewals(member):
    """A stream of renewals outlives the permission that it began with."""
    member.must("LeaseGrant", ID=9, TTL=600)
    with member.open("LeaseKeepAlive", "bob") as (send, responses):
        for label in ("an empty lease", "a lease with a foreign key"):
            send(ID=9)
            yield f"bob renews {label}", received(responses)
            member.must("Put", key=b"foreign", lease=9)
    member.must("LeaseRevoke", ID=9)


def users(cluster, rng):
    def answers(requests):
        for who, method, fields in requests:
            yield f"{who}: {method} {fields}", members[1].ask(method, who, **fields)

    with connected(cluster) as members:
        members[1].tokens.update(forged="abc.1", empty="")
        yield from answers(setting_up())
        for who in CALLERS:
            yield from answers(every_method(who))
        yield from open_renewals(members[1])
        yield from answers(random_requests(rng))
        yield from answers(ending_tokens())
