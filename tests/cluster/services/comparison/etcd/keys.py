"""Episodes without faults: keys, transactions, leases, watches and alarms. Every field is compared."""

from random import Random

from aetcd.rpc import rpc_pb2 as pb

from tests.cluster.services.comparison.etcd.client import connected, received


def drawn_op(rng: Random, revision: int, depth: int = 0):
    def rarely(value):
        return value if rng.random() < 0.15 else None

    def keys():
        return {"key": b"%d" % rng.randrange(9), "range_end": rng.choice([b"", b"", b"\0", b"6"])}

    def compare():
        target = rng.randrange(5)
        name = ("version", "create_revision", "mod_revision", "value", "lease")[target]
        operand = b"\x80" if name == "value" else rng.choice([0, 1, revision - 2])
        return {**keys(), "target": target, "result": rng.randrange(4), name: operand}

    past, kind = (
        rng.randint(max(1, revision - 20), revision),
        rng.choice("ppprrdttt"[: 9 - depth * 2]),
    )
    if kind == "p":
        return pb.RequestOp(request_put={"key": keys()["key"], "value": rng.randbytes(4), "lease": rarely(1), "prev_kv": rarely(True)})  # fmt: skip
    if kind == "d":
        return pb.RequestOp(request_delete_range={**keys(), "prev_kv": True})
    if kind == "r":
        bounds = {
            f"{a}_{b}_revision": rarely(past) for a in ("min", "max") for b in ("mod", "create")
        }
        order = (
            {"sort_order": rng.randrange(3), "sort_target": rng.choice([0, 4])}
            if rng.random() < 0.5
            else {}
        )
        flags = {"keys_only": rarely(True), "count_only": rarely(True), "revision": rarely(past)}
        return pb.RequestOp(
            request_range={**keys(), **bounds, **order, **flags, "limit": rng.randrange(4)}
        )
    branches = {name: [drawn_op(rng, revision, depth + 1) for _ in range(rng.randrange(4))] for name in ("success", "failure")}  # fmt: skip
    return pb.RequestOp(
        request_txn={"compare": [compare() for _ in range(rng.randrange(3))], **branches}
    )


def random_requests(cluster, rng):
    """These reach what etcdctl cannot send: nested transactions, compares of ranges, filters."""
    with connected(cluster) as members:
        members[1].must("LeaseGrant", TTL=600, ID=1)
        revision = 1
        for _ in range(1_500):
            ((kind, request),) = drawn_op(rng, revision).ListFields()
            method = kind.name.removeprefix("request").title().replace("_", "")
            fields = {field.name: value for field, value in request.ListFields()}
            answer = members[1].ask(method, **fields)
            yield f"{method} {' '.join(str(request).split())}", answer
            if isinstance(answer, dict):
                revision = int(answer["header"]["revision"])
            if rng.random() < 0.01:
                yield from members[1].each([("Compact", {"revision": max(1, revision - 15)})])
        assert revision > 400


def edge_cases():
    """Yield a method and a request, at the limits and with the fields that the random requests leave out."""

    def nest(*ops, **more):
        return {"request_txn": {"success": ops, **more}}

    def put(key, **more):
        return {"request_put": {"key": key, **more}}

    def get(key=b"k", **more):
        return {"request_range": {"key": key, **more}}

    def drop(key, end=b""):
        return {"request_delete_range": {"key": key, "range_end": end}}

    yield from (("LeaseGrant", {"ID": id_, "TTL": ttl}) for id_, ttl in [(1, 600), (1, 9), (-2, 600), (4, 600), (5, 1 << 40)])  # fmt: skip
    yield from (("LeaseRevoke", {"ID": id_}) for id_ in (4, 4, 0, -2))
    yield from (("LeaseTimeToLive", {"ID": id_, "keys": True}) for id_ in (0, 4))
    yield "LeaseLeases", {}
    # The request has 7 bytes more than the value, and etcd's envelope has 17 or 18.
    for size in (1_572_839, 1_572_841, 2_097_145, 2_097_146):
        yield "Put", {"key": b"k", "value": bytes(size)}
    large = {"key": b"k", "target": "VALUE", "value": bytes(1_600_000)}
    yield from (("Txn", {"compare": [large], "success": [op]}) for op in (get(), put(b"k")))
    for fields in ({}, {"ignore_value": True}, {"ignore_lease": True}, {"ignore_lease": True, "lease": 1},
                   {"ignore_value": True, "value": b"v"}, {"lease": 9}, {"lease": 1, "prev_kv": True}):  # fmt: skip
        yield from (("Put", {"key": key, **fields}) for key in (b"k", b"", b"none"))
        yield "DeleteRange", {"key": b"none"}
    keys = [[b"%d.%d" % (i, j) for j in range(60)] for i in range(20)]
    deep = put(b"deep")
    for _ in range(30):
        deep = nest(deep)
    for ops in (
        [], [{}], [get(b"")], [get()] * 128, [get()] * 129, [deep], [get(revision=1 << 40)], [nest(get(sort_order=7))],
        *([get()] * 63 + [nest(*[get()] * count)] for count in (64, 65)),
        [nest(nest(get(), get()), compare=[{"key": b"k"}] * 126)],
        *([nest(*map(kind, part)) for part in keys] for kind in (put, drop)),
        [drop(b"k", b"\0"), put(b"k", prev_kv=True), get()], [put(b"k"), drop(b"k", b"\0"), get()],
        [nest(put(b"k")), nest(drop(b"k")), get()], [nest(drop(b"k")), nest(put(b"k"))],
        [put(b"a", value=b"3"), put(b"b", value=b"2"), put(b"c", value=b"1"), put(b"k")],
    ):  # fmt: skip
        yield "Txn", {"success": ops}
    yield "Txn", {"compare": [{"key": b""}]}
    for fields in ({"limit": -1}, {"revision": -1}, {"revision": 1 << 40}, {"max_mod_revision": -1}, {"range_end": b"A"},
                   {"limit": (1 << 63) - 1}, {"limit": 1, "sort_target": "VALUE"}, {"serializable": True},
                   {"sort_order": 7}, {"sort_target": 7}):  # fmt: skip
        yield "Range", {"key": b"a", "range_end": b"\0", **fields}
    yield from (("Compact", {"revision": x, "physical": True}) for x in (-2, 1 << 40, 5, 5, 0))
    yield from (("Txn", {"success": [get(revision=x)]}) for x in (4, 8))
    yield from (("HashKV", {"revision": x}) for x in (4, 1 << 40))
    yield "Txn", {"success": [put(b"u"), get(b"u", revision=1 << 40)]}
    yield "Range", {"key": b"u"}
    yield "Txn", {"compare": [{"key": b"k", "target": 7}]}
    yield from (("LeaseGrant", {"ID": id_, "TTL": ttl}) for id_, ttl in [(20, 0), (21, -1)])
    yield from ((f"Member{verb}", {"ID": 99}) for verb in ("Remove", "Promote"))
    yield from (("MemberAdd", {"peerURLs": urls}) for urls in ([], ["n4"], ["http://n4"]))
    yield from (("AuthStatus", {}), ("Authenticate", {}), ("Defragment", {}))


def limits(cluster, rng):
    with connected(cluster) as members:
        # etcd's envelope has an id that begins with these bits. Below 256, it is a byte shorter.
        yield from max(members.values(), key=lambda one: one.id() & 0xFFFF).each(edge_cases())


def alarms(cluster, rng):
    put, get = {"request_put": {"key": b"k"}}, {"request_range": {"key": b"k"}}
    requests = [
        ("Alarm", {}), ("Put", {"key": b"k"}), ("Range", {"key": b"k"}), ("DeleteRange", {"key": b"none"}),
        *(("Txn", {"success": [op]}) for op in (get, put)), ("Txn", {"failure": [put]}),
        ("LeaseGrant", {"ID": 1, "TTL": 600}), ("LeaseRevoke", {"ID": 1}), ("Compact", {"revision": 99}),
    ]  # fmt: skip
    with connected(cluster) as members:
        for alarm in ("NOSPACE", "CORRUPT"):
            for action in ("ACTIVATE", "DEACTIVATE"):
                change = "Alarm", {"action": action, "memberID": 1, "alarm": alarm}
                yield from members[1].each([change, *requests], f"{action} {alarm}: ")


def quota(cluster, rng):
    """The real etcd has a quota of 1 MiB here, in place of 2 GiB. Only the old revisions of one key exceed it."""
    with connected(cluster) as members:
        for _ in range(15):
            members[1].must("Defragment")  # etcd measures its file only when it has saved it
            answer = members[1].ask("Put", key=b"k", value=bytes(100_000))
        yield "a put without a compaction", answer
        for one in members[1].must("Alarm").alarms:  # with an alarm, the member has not recovered
            members[1].must("Alarm", action="DEACTIVATE", memberID=one.memberID, alarm=one.alarm)


WATCHES = [
    ({"watch_id": 7}, 1), ({"range_end": b"A"}, 1), ({"start_revision": 99}, 1), ({"start_revision": 2}, 2),
    ({"start_revision": 3, "prev_kv": True}, 2), ({"start_revision": -1}, 1),
    ({"start_revision": 4, "prev_kv": True}, 2), ({"start_revision": 3, "filters": ["NODELETE"]}, 2),
    ({"start_revision": 3, "filters": ["NOPUT"], "key": b"", "range_end": b"\0", "fragment": True}, 2),
]  # fmt: skip
"""The fields of a watch, and the number of its responses."""


def watches(cluster, rng):
    with connected(cluster) as members:
        member = members[1]
        member.must("LeaseGrant", TTL=600, ID=1)
        for value in (b"1", b"2", b"3"):
            member.must("Put", key=b"a", value=value, lease=1)
        again = [{"request_delete_range": {"key": b"a", "range_end": b"\0"}}, {"request_put": {"key": b"a"}}]  # fmt: skip
        member.must("Txn", success=again)
        member.must("Compact", revision=3)
        for fields, count in WATCHES:
            with member.open("Watch") as (send, responses):
                send(create_request={"key": b"a", **fields})
                yield f"Watch {fields}", [received(responses) for _ in range(count)]
        with member.open("Watch") as (send, responses):
            send(create_request={"key": b"a", "start_revision": 2})
            yield "compacted", [received(responses), received(responses)]
            send(cancel_request={})
            yield "cancelled", received(responses)
        yield from member.each(("LeaseKeepAlive", {"ID": id_}) for id_ in (1, 2, 0))
        member.must("LeaseGrant", TTL=300, ID=2)
        yield "the order of leases", [one.ID for one in member.must("LeaseLeases").leases]
        yield from _live_events(member, rng)


def _live_events(member, rng):
    with member.open("Watch") as (send, responses):
        send(create_request={"key": b"0", "range_end": b"a", "prev_kv": True})
        revision = next(responses).header.revision
        for _ in range(100):
            op = drawn_op(rng, revision, depth=2)
            answer = member("Txn", success=[op])
            if not isinstance(answer, str) and answer.header.revision > revision:
                member.must("Put", key=b"9")
                revision = answer.header.revision + 1
                yield "events", [*_up_to(responses, revision)]
        send(progress_request={})
        yield "progress", received(responses)


def _up_to(responses, revision):
    while True:
        yield (response := received(responses))
        if int(response["header"]["revision"]) >= revision:
            return
