"""Logs while regions appear, fail and return, on real processes."""

import pytest

from cluster.emulator.status.dlog import partitions
from cluster.emulator.status.regions import dangers
from dashboard.cli.main import main
from node.dlog.quorums import Replication
from tests.support.dlog import WAIT_S, launched, numbered, read, write

pytestmark = pytest.mark.process


@pytest.mark.long(10, core=["record"])
@pytest.mark.parametrize("rule", ["record", "cidon"])
def test_records_from_before_the_regions_and_from_an_outage_survive_a_region(home, rule):
    with launched(home, 5) as (cluster, admin):

        def run(command):
            assert main([*command.split(), "-c", str(cluster.spec.data_dir)]) == 0

        def until_any_region_may_fail():
            cluster.wait_for(lambda x: partitions(x) and [*dangers(x).values()] == [""] * 3, WAIT_S)

        # With two copies, some of the first batches are only in one region.
        admin.create("log", replication=Replication(2, 2, 1, rule, scatter=4))
        for at in range(40):
            write(admin, numbered(at, at + 1))
        cluster.tune(regions="us:2,eu:2,asia:1", round_trips="10ms")
        admin.create("usual", replication=Replication(3, 2, 1, rule))
        for at, region in enumerate(("us", "eu")):
            write(admin, numbered(2 * at, 2 * at + 1), "usual")
            until_any_region_may_fail()
            run(f"node kill region:{region}")
            assert read(admin) == list(range(40))
            write(admin, numbered(2 * at + 1, 2 * at + 2), "usual")
            assert read(admin, "usual") == list(range(2 * at + 2))
            run(f"node start region:{region}")


@pytest.mark.long(30)
def test_a_log_is_written_read_and_trimmed_across_a_round_trip_of_over_a_second(home):
    with launched(home) as (cluster, admin):
        admin.create("log")
        cluster.tune(regions="us,eu,asia", round_trips="1100ms")
        write(admin, numbered(0, 3))
        admin.trim("log", 0, 1)
        assert read(admin) == [1, 2]
