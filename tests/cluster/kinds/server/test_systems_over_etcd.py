"""The examples of parts and shards on real servers, and further programs that elect a leader through etcd."""

import subprocess
import time

import pytest

from cluster.testing.fixture import Deck, VerdictError
from tests.support.paths import ROOT

pytestmark = [pytest.mark.process, pytest.mark.long(30), pytest.mark.timeout(900)]

EXAMPLES = ROOT / "docs" / "examples"
FORGETS = 'return mine["until"] > time.monotonic()', 'return mine["until"] > 0'
PROGRAMS = {
    "checks its lease with each answer": (True, [], ("overlap_s = 3", "overlap_s = 0")),
    "steps down when a renewal fails": (
        True, [FORGETS, ("log.warning(", 'mine["until"] = 0; log.warning(')], ("", ""),
    ),
    "goes on with a fencing token": (
        True,
        [
            FORGETS,
            ("    return (", '    mine.update({"term": done["header"]["revision"]} if done.get("succeeded") else {})\n    return ('),
            ('b"leader" if', 'f"leader {mine[\'term\']}".encode() if'),
        ],
        ("overlap_s = 3", "term = 'leader (\\d+)'"),
    ),
    "waits for etcd to say that it has lost": (False, [FORGETS], ("", "")),
    "trusts its lease four times too long": (False, [("asked + LEASE_S", "asked + 4 * LEASE_S")], ("", "")),
    "takes a failed renewal for a success": (
        False,
        [("log.warning(", 'mine["until"] = mine["until"] and asked + LEASE_S; log.warning(')],
        ("", ""),
    ),
}  # fmt: skip
"""Whether it is right, and the changes of the example's program and recipe."""


def changed(name, home, *changes):
    text = (EXAMPLES / "parts" / name).read_text()
    for old, new in changes:
        assert old in text
        text = text.replace(old, new, 1)
    (home / name).write_text(text)
    return home / name


def fail_over(cluster, old):
    cluster.wait_for(lambda frame: {*frame.serving().claimants()} - {old}, 120)


def watch(cluster, seconds):
    """Wait until the running processes have told their roles for so long."""
    end_ns = time.monotonic_ns() + seconds * 10**9
    cluster.wait_for(
        lambda frame: all(x.server.ready_ns > end_ns for x in frame.serving().nodes if x.fresh), 60
    )


def test_the_guide_shows_the_recipe_of_the_example():
    recipe = (EXAMPLES / "parts" / "election.toml").read_text().partition("\n")[2]
    assert recipe in (ROOT / "docs" / "how-to" / "write-a-recipe.md").read_text()


@pytest.mark.parametrize("name", PROGRAMS)
def test_an_election_passes_only_if_it_is_right(home, pinned_etcd, name):
    is_right, changes, of_recipe = PROGRAMS[name]
    changed("election.py", home, *changes)
    deck = Deck(home / "out")

    def run():
        with deck.cluster(server=changed("election.toml", home, of_recipe)) as cluster:
            (old,) = cluster.net.cut("app:leader", peer="etcd", seconds=300).nodes
            fail_over(cluster, old)
            watch(cluster, 6)  # twice the tolerance
            cluster.net.heal()
            cluster.wait_ready(60)
            (old,) = cluster.node.pause("app:leader").nodes
            fail_over(cluster, old)
            watch(cluster, 4)
            cluster.node.resume(old)

    if is_right:
        run()
    else:
        with pytest.raises(VerdictError, match=r"both claimed to lead app .* during net cut"):
            run()


@pytest.mark.long(100)
@pytest.mark.needs("patroni", "postgres")
@pytest.mark.unprivileged
def test_patroni_fails_over_when_its_leader_loses_etcd(home, pinned_etcd):

    def sql(node, text):
        port = cluster.server_endpoints("db:sql")[node].rpartition(":")[2]
        words = ["psql", "-XAt", "-h", "127.0.0.1", "-p", port, "-U", "postgres", "-c", text]
        return subprocess.run(words, stdout=subprocess.PIPE, text=True, check=False).stdout

    with Deck(home / "out").cluster(server=EXAMPLES / "parts" / "patroni.toml") as cluster:
        old = cluster.frame().leader()
        assert sql(old, "create table dishes as select 'pizza' as name")
        cluster.wait_for(lambda _: all(sql(x, "table dishes") for x in (4, 5, 6)), 60)
        cluster.net.cut("db:leader", peer="etcd", seconds=300)
        fail_over(cluster, old)
        new = cluster.frame().leader()
        cluster.wait_for(lambda _: sql(new, "insert into dishes values ('soup')"), 60)
        assert not sql(old, "insert into dishes values ('salad')")
        assert sql(new, "table dishes").split() == ["pizza", "soup"]


@pytest.mark.needs("postgres")
@pytest.mark.unprivileged
def test_replicas_of_postgres_copy_a_primary_that_is_ready(home):
    with Deck(home / "out").cluster(server=EXAMPLES / "postgres-replicas.toml") as cluster:
        assert (cluster.frame().leaders(), cluster.frame().healthy()) == ((1,), (1, 2, 3))


@pytest.mark.needs("valkey-server")
def test_a_replica_of_valkey_cluster_replaces_one_of_three_leaders(home):

    def has_synced(address):
        words = ["valkey-cli", "-u", f"redis://{address}", "info", "replication"]
        return "master_link_status:up" in subprocess.check_output(words, text=True)

    with Deck(home / "out").cluster(6, server=EXAMPLES / "valkey-cluster.toml") as cluster:
        before = cluster.frame().leaders()
        replicas = [x for node, x in cluster.server_endpoints().items() if node not in before]
        cluster.wait_for(lambda _: all(map(has_synced, replicas)), 60)  # or it would not take over
        (killed,) = cluster.node.kill("leader").nodes
        after = cluster.wait_for("leaders=3", 60).leaders()
        assert (len(before), set(before) - set(after)) == (3, {killed})
