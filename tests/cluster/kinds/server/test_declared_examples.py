"""The manual's examples of declared faults and of `[[start]]`, on the real servers."""

import os
import subprocess

import pytest

from cluster.testing.chaos.scenario.files import load
from tests.repo.pages import section_of
from tests.support.packets import needs_packets
from tests.support.paths import ROOT
from tests.support.pinned import etcd_on_path
from tests.support.servers import servers

EXAMPLES = ROOT / "docs" / "examples" / "faults"
GUIDE = (ROOT / "docs" / "how-to" / "write-a-recipe.md").read_text(encoding="utf-8")
REFERENCE = (ROOT / "docs" / "reference" / "recipes.md").read_text(encoding="utf-8")


@pytest.mark.parametrize("name", ["etcd-upgrade", "etcd-members", "memcached-clock"])
def test_the_manual_shows_the_fault_of_an_example_word_for_word(name):
    recipe = (EXAMPLES / f"{name}.toml").read_text(encoding="utf-8")
    assert recipe[recipe.index("[faults.") :] in GUIDE + REFERENCE


def test_the_scenarios_of_the_examples_load_without_their_recipes():
    assert load(EXAMPLES / "replace.toml").nemesis.faults == ("replace",)
    assert len(load(EXAMPLES / "rolling.toml").faults) == 2


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.needs("etcdctl", "curl")
def test_etcd_is_upgraded_while_it_serves(request, monkeypatch):
    if "NEW_ETCD" not in os.environ:
        with etcd_on_path() as pinned:
            monkeypatch.setenv("NEW_ETCD", str(pinned))
    person = request.getfixturevalue("person")
    old, new = (subprocess.check_output([x, "--version"]) for x in ("etcd", os.environ["NEW_ETCD"]))
    assert old.splitlines()[0] != new.splitlines()[0]
    person.follows(section_of(GUIDE, "Upgrade a cluster while it serves"))


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.needs("etcdctl")
def test_the_members_of_etcd_are_replaced_while_it_serves(person):
    person.follows(section_of(GUIDE, "Change the members"))


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.needs("memcached", "curl", "libfaketime")
def test_libfaketime_gives_memcached_a_wrong_clock_until_the_fault_ends(home):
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


@pytest.mark.process
@pytest.mark.long(300)
@needs_packets
@pytest.mark.needs("galera")
@pytest.mark.unprivileged  # as root, rsync cannot write the files of a node
def test_galera_passes_partitions_and_a_power_cut_of_all_nodes(person):
    person.follows(section_of(GUIDE, "Galera, after all nodes have died"))
