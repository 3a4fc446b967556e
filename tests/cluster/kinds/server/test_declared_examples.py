"""The manual's examples of declared faults and of `[[start]]`, on the real servers."""

import os
import shutil
import subprocess

import pytest

from cluster.chaos.scenario import load
from tests.repo.pages import section_of
from tests.support.packets import needs_packets
from tests.support.paths import ROOT
from tests.support.servers import servers

EXAMPLES = ROOT / "docs" / "examples" / "faults"
GUIDE = (ROOT / "docs" / "how-to" / "write-a-recipe.md").read_text(encoding="utf-8")
REFERENCE = (ROOT / "docs" / "reference" / "recipes.md").read_text(encoding="utf-8")


def on_real_servers(test):
    return pytest.mark.process(pytest.mark.long("server-scenarios")(test))


def require(*names):
    for name in names:
        if not (os.environ.get(name[1:]) if name.startswith("$") else shutil.which(name)):
            pytest.skip(f"not installed: {name}")


@pytest.mark.parametrize("name", ["etcd-upgrade", "etcd-members", "memcached-clock"])
def test_the_manual_shows_the_fault_of_an_example_word_for_word(name):
    recipe = (EXAMPLES / f"{name}.toml").read_text(encoding="utf-8")
    assert recipe[recipe.index("[faults.") :] in GUIDE + REFERENCE


def test_the_scenarios_of_the_examples_load_without_their_recipes():
    assert load(EXAMPLES / "replace.toml").nemesis.faults == ("replace",)
    assert len(load(EXAMPLES / "rolling.toml").faults) == 2


@on_real_servers
def test_etcd_is_upgraded_while_it_serves(person):
    require("etcd", "curl", "$NEW_ETCD")
    old, new = (subprocess.check_output([x, "--version"]) for x in ("etcd", os.environ["NEW_ETCD"]))
    assert old.splitlines()[0] != new.splitlines()[0]
    person.follows(section_of(GUIDE, "Upgrade a cluster while it serves"))


@on_real_servers
def test_the_members_of_etcd_are_replaced_while_it_serves(person):
    require("etcd", "etcdctl")
    person.follows(section_of(GUIDE, "Change the members"))


@on_real_servers
def test_libfaketime_gives_memcached_a_wrong_clock_until_the_fault_ends(home):
    require("memcached", "curl", "$LIBFAKETIME")

    def is_in_2040():
        words = ["curl", "-s", f"telnet://{cluster.server_endpoints()[1]}"]
        return b"STAT time 222" in subprocess.check_output(words, input=b"stats\r\nquit\r\n")

    with servers(home, EXAMPLES / "memcached-clock.toml", nodes=1) as cluster:
        fault = cluster.node.fault("n1", "future", seconds=600).fault
        assert is_in_2040()
        cluster.end_fault(fault)
        assert not is_in_2040()


def test_the_recipe_of_galera_is_short():
    assert len((EXAMPLES / "galera.toml").read_text(encoding="utf-8").splitlines()) <= 40


@on_real_servers
@needs_packets
def test_galera_passes_partitions_and_a_power_cut_of_all_nodes(person):
    require("mariadbd", "mariadb", "rsync", "$MARIADB", "/usr/bin/python3")
    if subprocess.run(["/usr/bin/python3", "-c", "import pymysql"], check=False).returncode:
        pytest.skip("not installed: python3-pymysql")
    if os.geteuid() == 0:
        pytest.skip("as root, rsync's daemon cannot write the files of a node")
    person.follows(section_of(GUIDE, "Galera, after all nodes have died"))
