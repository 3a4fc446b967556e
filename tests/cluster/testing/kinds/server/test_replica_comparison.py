"""Replicas that differ fail. Lag, compactions and further writes do not."""

import json
from itertools import count
from types import SimpleNamespace

import pytest
from aetcd.rpc.kv_pb2 import KeyValue

from cluster.client.types import IndefiniteError
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.finding import Verdict
from cluster.testing.kinds.server import replicas
from cluster.testing.kinds.server.etcd_replicas import VALUES_BYTES_MAX, compare_members
from cluster.testing.kinds.server.queries import declared_versions
from tests.support.commands import call_raftdeck
from tests.support.servers import servers, toy_recipe


def member(revision=lambda: 7, version="1", digest=1, compacted="-1"):
    item = {"key": "YQ==", "create_revision": "2", "mod_revision": "5", "version": version}
    fields = {"version": "3.6", "hash": digest, "compact_revision": compacted, "kvs": [item]}
    return lambda *_: {"header": {"cluster_id": "1", "revision": revision()}, **fields}


def silent(*_):
    raise IndefiniteError("no answer")


@pytest.mark.parametrize(
    ("other", "verdict", "said"),
    [
        (member(), "pass", "equal hashes"),
        (member(digest=2, compacted="3"), "pass", "not checked: the hashes"),
        (silent, "pass", "not checked: replica equality"),
        (member(lambda: 8), "fail", "n2 had revision 8, and then n1 had only 7"),
        (member(version="2", digest=2), "fail", "n2 (revisions 2 to 5, version 2"),
        (member(digest=2), "fail", "different hashes"),
    ],
)
def test_members_of_etcd_fail_only_for_a_proved_difference(other, verdict, said):
    found = compare_members({"n1": member(), "n2": other})
    assert (found.verdict, said in repr(found)) == (verdict, True)


def without_hashkv(size=0, **changed):
    """A member of etcd 3.5.9 or older: its only hash is that of its whole file."""
    answer = member()()
    del answer["compact_revision"]
    return lambda *_: answer | {"dbSize": size, "kvs": [answer["kvs"][0] | changed]}


@pytest.mark.parametrize("field", KeyValue.DESCRIPTOR.fields_by_name)
def test_without_hashes_a_difference_in_any_field_of_a_key_fails(field):
    other = without_hashkv(**{field: "1234"})  # both a number and base64
    assert compare_members({"n1": other, "n2": other}).verdict == "pass"
    assert compare_members({"n1": without_hashkv(), "n2": other}).verdict == "fail"


def test_a_lease_that_one_member_omits_from_a_large_database_passes_with_a_note():
    size = VALUES_BYTES_MAX + 1
    found = compare_members({"n1": without_hashkv(size, lease="7"), "n2": without_hashkv(size)})
    assert (found.verdict, "values and leases" in found.notes[0]) == ("pass", True)


def test_a_revision_that_grows_during_the_comparison_passes():
    busy = member(count(7).__next__)
    assert "equal hashes" in compare_members({"n1": busy, "n2": busy}).reason


@pytest.fixture
def fast_clock(monkeypatch):
    monkeypatch.setattr(replicas, "time", SimpleNamespace(sleep=float))
    monkeypatch.setattr(replicas, "clock", SimpleNamespace(monotonic=count().__next__))


@pytest.mark.usefixtures("fast_clock")
@pytest.mark.parametrize(
    ("late", "verdict", "said"),
    [("000000111111x", "pass", "same digest"), ("01" * 30, "unknown", "kept changing")],
)
def test_a_digest_may_lag_but_must_come_to_rest(late, verdict, said):
    digests = iter(late)
    found = replicas.compare_digests(lambda: {"n1": "x", "n2": next(digests)}, 10)
    assert (found.verdict, said in repr(found)) == (verdict, True)


@pytest.mark.parametrize("read", [lambda: {"n1": "", "n2": ""}, lambda: int("no digest")])
def test_a_digest_that_gives_nothing_to_compare_does_not_pass(read):
    assert replicas.compare_digests(read, 10).verdict == "unknown"


@pytest.mark.long(3)
@pytest.mark.process
@pytest.mark.usefixtures("fast_clock")
def test_the_digest_of_a_recipe_shows_the_lines_that_differ(home):
    more = '[digest]\ncommand = ["sh", "-c", "echo same; cat role"]'
    with servers(home, toy_recipe(home, more=more), nodes=2) as cluster:
        (found,) = replicas.compare_replicas(cluster, Evidence(Scenario("t"), 1), Verdict.PASS)
    assert (found.verdict, found.lines) == ("fail", ["n1: boss", "n2: worker"])


@pytest.mark.long(3)
@pytest.mark.process
def test_the_version_of_a_recipe_is_the_group_of_its_pattern(home):
    more = '[version]\ncommand = "echo toy v1.2"\nexpect = "v(.+)"'
    with servers(home, toy_recipe(home, more=more), nodes=1) as cluster:
        assert declared_versions(cluster) == ["1.2"]


@pytest.mark.long(10)
@pytest.mark.process
@pytest.mark.usefixtures("pinned_etcd")
@pytest.mark.parametrize("differs", [False, True])
def test_a_step_compares_the_members_and_a_difference_ends_the_run(differs, home, monkeypatch):
    def compare(members):
        def with_other_hash(path, body):
            return members["n3"](path, body) | {"hash": 1}

        return compare_members({**members, "n3": with_other_hash} if differs else members)

    monkeypatch.setattr(replicas, "compare_members", compare)
    (scenario := home / "t.toml").write_text(
        'title = "T"\nseconds = 3\ncluster = { nodes = 3 }\nstep = [{ at = 1, expect = "equal replicas" },'
        ' { do = "node pause follower --for 1s" }]\n'
    )
    done = call_raftdeck("test", scenario, "--server", "etcd", "--out", home / "runs", "--json")
    assert done.returncode == differs, done.stdout
    (found,) = json.loads(done.stdout)["runs"]
    (check,) = [x for x in found["checks"] if x["name"] == "replica equality"]
    assert (check["verdict"], found["faults"]) == (("fail", 0) if differs else ("pass", 1))


@pytest.mark.long(10)
@pytest.mark.process
@pytest.mark.usefixtures("pinned_etcd")
@pytest.mark.parametrize(
    ("optional", "unknown"),
    [("true", {"descriptors_max"}), ("false", {"descriptors_max", "steps"})],
)
def test_what_a_scenario_declares_in_vain_is_unknown(optional, unknown, home, monkeypatch):
    monkeypatch.setattr(replicas, "compare_members", lambda _: replicas.not_compared("of a login"))
    (scenario := home / "t.toml").write_text(
        'title = "T"\nseconds = 2\ncluster = { nodes = 3 }\n'
        "invariants = { memory_mb_max = 9000, descriptors_max = 9000 }\n"
        f'step = [{{ at = 1, expect = "equal replicas", optional = {optional} }}]\n'
    )
    done = call_raftdeck("test", scenario, "--server", "etcd", "--out", home / "runs", "--json")
    (found,) = json.loads(done.stdout)["runs"]
    verdicts = {x["name"]: x["verdict"] for x in found["checks"]}
    assert {name for name in verdicts if verdicts[name] != "pass"} == unknown
    assert (done.returncode, verdicts["memory_mb_max"]) == (3, "pass")
