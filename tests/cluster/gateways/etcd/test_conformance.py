"""The same requests go to a real etcd and to raftdeck. Every field of every answer is compared."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue
from random import Random

import grpc
import pytest
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs

from cluster import ClusterSpec, LocalCluster
from cluster.bench.peers.etcd import find_etcd
from cluster.bench.peers.speed import EtcdSide, require_etcd
from node.config import ENGINES

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(find_etcd() is None, reason="not installed: etcd"),
]
SCRIPT = [
    x for x in Path(__file__).with_name("etcdctl.txt").read_text().splitlines() if x[0] != "#"
]
DIFFERENCES = {
    r"\.(cluster_id|member_id|leader)$|members\.\d\.(ID|name)$": "each cluster has its own ids; ours are node numbers",
    r"\.(raft_term|raftTerm|raftIndex|raftAppliedIndex)$": "elections and sessions make other logs",
    r"\.[Ee]ndpoint$|URLs\.0$": "the addresses differ",
    r"^endpoint health.*\.took$|^lease timetolive LEASE --keys.*\.ttl$": "a measured time",
    r"\.dbSize(InUse)?$": "ours is the size of the keys and values, not of a file",
    r"\.HashKV\.hash$": "ours covers the keys at one revision, not the history",
    r"^alarm list: .out.header": "etcd 3.4 sends no header here",
    r"\.Status\.version$": "ours always says 3.5.13",
}
"""Fields that may differ, as "COMMAND: .PATH", with the reason."""


class Side:
    def __init__(self, endpoints: list[str]) -> None:
        self.endpoints = endpoints
        self.lease = 0

    def run(self, line: str, turn: int) -> dict[str, object]:
        words, _, given = line.replace("LEASE", f"{self.lease:x}").partition(" <<< ")
        tool = [str(require_etcd().with_name("etcdctl")), f"--endpoints={self.endpoints[turn % 3]}", "-w", "json", "--command-timeout=30s"]  # fmt: skip
        subprocess.run(
            [*tool, "get", "so that this member is up to date"], capture_output=True, check=True
        )
        with subprocess.Popen(
            [*tool, *shlex.split(words)], stdin=-1, stdout=-1, stderr=-1, text=True
        ) as ctl:
            assert ctl.stdout is not None
            first = ctl.stdout.readline() if words.startswith("watch") else ""
            if '"Canceled":false' in first:
                ctl.kill()
            out, errors = ctl.communicate(given.replace("|", "\n"))
        out = re.sub(r"127.0.0.1:\d+]", "", first + out)
        answer = json.loads(out) if out.startswith(("{", "[")) else out
        if words.startswith("lease grant") and isinstance(answer, dict):
            self.lease = answer["ID"]
        said = [x for x in errors.splitlines() if not x.startswith("{")]
        return dict(
            self.fields({"exit": ctl.returncode, "errors": said, "out": answer}, f"{line}: ")
        )

    def fields(self, value, path):
        """The id of a lease is chosen by the cluster, and etcd lists its keys in any order."""
        if isinstance(value, list):
            value = dict(enumerate(sorted(value) if path.endswith(".keys") else value))
        if isinstance(value, dict) and (value or path.endswith(".out")):
            for name, inner in value.items():
                yield from self.fields(inner, f"{path}.{name}")
        else:
            yield (
                path,
                "LEASE"
                if value == self.lease and path.endswith((".lease", ".ID", ".id"))
                else value,
            )


@pytest.fixture(
    params=[
        pytest.param(x, marks=pytest.mark.long("etcd" if x == "memory" else "scenarios"))
        for x in ENGINES
    ]
)
def both(request, home):
    spec = ClusterSpec(
        "same", home / "data", etcd=True, etcd_port=0, engine=request.param, strict=True
    )
    with LocalCluster.launch(spec) as cluster, EtcdSide(home / "etcd") as real:
        cluster.wait_ready(60)
        yield (
            [f"127.0.0.1:{port}" for port in real.ports],
            [*cluster.etcd_endpoints().values()],
        )


def kill_leader(cluster: LocalCluster) -> list[str]:
    """Return the addresses of the others, twice."""
    cluster.act("heal", "all")
    cluster.wait_for("healthy=all", 60)
    (dead,) = cluster.act("kill", "leader", for_ms=2_000).nodes
    return 2 * [address for node, address in cluster.etcd_endpoints().items() if node != dead]


@pytest.mark.parametrize("kill_every", [1_000, 15], ids=["calm", "dying leaders"])
def test_etcdctl_gets_the_same_answers(both, kill_every):
    sides, compared, unexplained = [*map(Side, both)], 0, []
    for turn, line in enumerate(SCRIPT):
        if turn % kill_every == kill_every - 1:
            with LocalCluster.attach("same") as cluster:
                sides[1].endpoints = kill_leader(cluster)
        theirs, ours = (side.run(line, turn) for side in sides)
        for path in theirs | ours:
            compared += 1
            is_listed = path in ours and any(re.search(pattern, path) for pattern in DIFFERENCES)
            if theirs.get(path) != ours.get(path) and not is_listed:
                unexplained.append(f"{path}: etcd {theirs.get(path)!r}, ours {ours.get(path)!r}")
    print(f"{len(SCRIPT)} commands, {compared} fields", *unexplained, sep="\n")
    assert not unexplained


def test_a_refused_transaction_is_applied_by_no_member(both):
    """In etcd 3.4.23 and 3.5.1 the other members apply it. So this line cannot be in the script."""
    found = []
    for side in map(Side, both):
        assert "future revision" in str(side.run("txn <<< |put u 1|get u --rev=1000|||", 0))
        found.append(["get u: .out.count" in side.run("get u", turn) for turn in range(3)])
    print(f"members that have the key: etcd {found[0]}, ours {found[1]}")
    assert not any(found[1])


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


def answer_to(channel, op):
    kind = op.WhichOneof("request")
    call = getattr(stubs.KVStub(channel), kind.removeprefix("request").title().replace("_", ""))
    return shown(call, getattr(op, kind))


def without_ids(response):
    return re.sub(r" *(cluster_id|member_id|raft_term): \d+\n", "", str(response))


def shown(call, request):
    try:
        return without_ids(call(request, timeout=60))
    except grpc.RpcError as error:
        return f"{error.code()} {error.details()}"


def test_random_requests_get_the_same_answers(both):
    """This reaches what etcdctl cannot send: nested transactions, compares of ranges, filters."""
    rng, revision = Random(1), 1
    with ExitStack() as stack:
        theirs, ours = channels = [
            stack.enter_context(grpc.insecure_channel(side[1])) for side in both
        ]
        for channel in channels:
            stubs.LeaseStub(channel).LeaseGrant(pb.LeaseGrantRequest(TTL=600, ID=1))
        for _ in range(1_500):
            op = drawn_op(rng, revision)
            answer = answer_to(ours, op)
            assert answer == answer_to(theirs, op), op
            revision = max([revision, *map(int, re.findall(r" revision: (\d+)", answer))])
    assert revision > 500


def edge_cases():
    """Yield a method and a request, at the limits and with the fields that the other tests leave out."""

    def nest(*ops, **more):
        return {"request_txn": {"success": ops, **more}}

    def put(key, **more):
        return {"request_put": {"key": key, **more}}

    def get(key=b"k", **more):
        return {"request_range": {"key": key, **more}}

    def drop(key, end=b""):
        return {"request_delete_range": {"key": key, "range_end": end}}

    yield from (("Lease/LeaseGrant", {"ID": id_, "TTL": ttl}) for id_, ttl in [(1, 600), (1, 9), (-2, 600), (3, 0), (4, -1), (5, 1 << 40)])  # fmt: skip
    yield from (("Lease/LeaseRevoke", {"ID": id_}) for id_ in (3, 4, 4, 0, -2))
    yield from (("Lease/LeaseTimeToLive", {"ID": id_, "keys": True}) for id_ in (0, 4))
    yield "Lease/LeaseLeases", {}
    # The request has 7 bytes more than the value, and etcd's envelope has 17 or 18.
    for size in (1_572_839, 1_572_841, 2_097_145, 2_097_146):
        yield "KV/Put", {"key": b"k", "value": bytes(size)}
    large = {"key": b"k", "target": "VALUE", "value": bytes(1_600_000)}
    yield from (("KV/Txn", {"compare": [large], "success": [op]}) for op in (get(), put(b"k")))
    for fields in ({}, {"ignore_value": True}, {"ignore_lease": True}, {"ignore_lease": True, "lease": 1},
                   {"ignore_value": True, "value": b"v"}, {"lease": 9}, {"lease": 1, "prev_kv": True}):  # fmt: skip
        yield from (("KV/Put", {"key": key, **fields}) for key in (b"k", b"", b"none"))
        yield "KV/DeleteRange", {"key": b"none"}
    keys = [[b"%d.%d" % (i, j) for j in range(60)] for i in range(20)]
    deep = put(b"deep")
    for _ in range(30):
        deep = nest(deep)
    for ops in (
        [], [{}], [get(b"")], [get()] * 128, [get()] * 129, [deep], [get(revision=1 << 40)],
        *([get()] * 63 + [nest(*[get()] * count)] for count in (64, 65)),
        [nest(nest(get(), get()), compare=[{"key": b"k"}] * 126)],
        *([nest(*map(kind, part)) for part in keys] for kind in (put, drop)),
        [drop(b"k", b"\0"), put(b"k", prev_kv=True), get()], [put(b"k"), drop(b"k", b"\0"), get()],
        [nest(put(b"k")), nest(drop(b"k")), get()], [nest(drop(b"k")), nest(put(b"k"))],
        [put(b"a", value=b"3"), put(b"b", value=b"2"), put(b"c", value=b"1"), put(b"k")],
    ):  # fmt: skip
        yield "KV/Txn", {"success": ops}
    yield "KV/Txn", {"compare": [{"key": b""}]}
    for fields in ({"limit": -1}, {"revision": -1}, {"revision": 1 << 40}, {"max_mod_revision": -1}, {"range_end": b"A"},
                   {"limit": (1 << 63) - 1}, {"limit": 1, "sort_target": "VALUE"}, {"serializable": True}):  # fmt: skip
        yield "KV/Range", {"key": b"a", "range_end": b"\0", **fields}
    yield from (("KV/Compact", {"revision": x, "physical": True}) for x in (-2, 1 << 40, 5, 5, 0))
    yield from (("KV/Txn", {"success": [get(revision=x)]}) for x in (4, 8))
    yield from (("Maintenance/HashKV", {"revision": x}) for x in (4, 1 << 40))
    for action in ("ACTIVATE", "DEACTIVATE"):
        yield "Maintenance/Alarm", {"action": action, "memberID": 1, "alarm": "NOSPACE"}
        yield "Maintenance/Alarm", {}
        yield "KV/Put", {"key": b"k"}
        yield from (("KV/Txn", {"success": [op]}) for op in (get(), put(b"k")))
        yield "KV/DeleteRange", {"key": b"k"}
    yield from ((f"Cluster/Member{verb}", {"ID": 99}) for verb in ("Remove", "Promote"))
    yield from (("Cluster/MemberAdd", {"peerURLs": urls}) for urls in ([], ["n4"], ["http://n4"]))
    yield from (("Auth/AuthStatus", {}), ("Auth/Authenticate", {}), ("Maintenance/Defragment", {}))


def test_requests_at_the_limits_get_the_same_answers(both):
    def answer(channel, path, fields):
        service, name = path.split("/")
        sent = pb.DESCRIPTOR.services_by_name[service].methods_by_name[name].input_type.name
        call = getattr(getattr(stubs, f"{service}Stub")(channel), name)
        return shown(call, getattr(pb, sent)(**fields))

    def id_prefix(channel):
        """etcd's envelope has an id that begins with these bits. Below 256, it is a byte shorter."""
        status = stubs.MaintenanceStub(channel).Status(pb.StatusRequest(), timeout=60)
        return status.header.member_id & 0xFFFF

    with ExitStack() as stack:
        real, own = ([stack.enter_context(grpc.insecure_channel(x)) for x in side] for side in both)
        channels, different = (max(real, key=id_prefix), own[1]), []
        for path, fields in edge_cases():
            theirs, ours = (answer(channel, path, fields) for channel in channels)
            if theirs != ours:
                different.append(
                    f"{path} {fields!s:.200}: etcd {theirs!r:.200}, ours {ours!r:.200}"
                )
    assert not different, "\n".join(different)


def test_watches_and_renewals_get_the_same_answers(both):
    def answers(address):
        with grpc.insecure_channel(address) as channel:
            kv, leases = stubs.KVStub(channel), stubs.LeaseStub(channel)
            leases.LeaseGrant(pb.LeaseGrantRequest(TTL=600, ID=1))
            for value in (b"1", b"2", b"3"):
                kv.Put(pb.PutRequest(key=b"a", value=value, lease=1))
            again = [{"request_delete_range": {"key": b"a", "range_end": b"\0"}}, {"request_put": {"key": b"a"}}]  # fmt: skip
            kv.Txn(pb.TxnRequest(success=again))
            kv.Compact(pb.CompactionRequest(revision=3))
            for fields, count in watches:
                request = pb.WatchRequest(create_request={"key": b"a", **fields})
                call = stubs.WatchStub(channel).Watch(iter([request]), timeout=60)
                yield fields, [without_ids(next(call)) for _ in range(count)]
                call.cancel()
            requests = SimpleQueue()
            call = stubs.WatchStub(channel).Watch(iter(requests.get, None), timeout=60)
            requests.put(pb.WatchRequest(create_request={"key": b"a", "start_revision": 2}))
            yield next(call).created, next(call).compact_revision
            requests.put(pb.WatchRequest(cancel_request={}))
            requests.put(None)
            yield without_ids(next(call))
            call.cancel()
            renewals = (pb.LeaseKeepAliveRequest(ID=id_) for id_ in (1, 2, 0))
            yield [*map(without_ids, leases.LeaseKeepAlive(renewals, timeout=60))]

    watches = [
        ({"watch_id": 7}, 1), ({"range_end": b"A"}, 1), ({"start_revision": 99}, 1), ({"start_revision": 2}, 2),
        ({"start_revision": 3, "prev_kv": True}, 2),
        ({"start_revision": 4, "prev_kv": True}, 2), ({"start_revision": 3, "filters": ["NODELETE"]}, 2),
        ({"start_revision": 3, "filters": ["NOPUT"], "key": b"", "range_end": b"\0", "fragment": True}, 2),
    ]  # fmt: skip
    for theirs, ours in zip(*(answers(side[1]) for side in both), strict=True):
        assert ours == theirs
