"""The texts that describe hardware give the right figures, or an error."""

import pytest

from node.hardware.notation import read_disk, read_hardware, read_nic
from wal.common.devices import Card, Disk
from wal.common.quantities import MS


def test_a_rate_counts_bytes_or_bits_as_its_unit_says():
    rates = {
        "2MB/s": 2_000_000, "2 MB": 2_000_000, "2MiB/s": 2 << 20, "0.5MB/s": 500_000, "20000B/s": 20_000,
        "8Mbit/s": 10**6, "8mbit": 10**6, "8Mbps": 10**6, "1Gbit": 125 * 10**6, "800kbit/s": 100_000,
        "100MBit/s": 12_500_000, "1GBit": 125 * 10**6,
    }  # fmt: skip
    assert {text: read_nic(text) for text in rates} == {x: Card(n, n) for x, n in rates.items()}
    assert read_nic("in:2MB/s") == Card(0, 2_000_000)
    assert read_disk("2ms, 3kIOPS, 10MB/s") == Disk(10**7, 3_000, 2 * MS)


def test_a_unit_is_never_guessed():
    for text in ("2Mb", "2Mb/s", "2mb/s", "2mbps", "2M", "2000000", "2MBps", "1,5MB/s", "1.000MB/s", "2m", "-2MB/s", "0MB/s"):  # fmt: skip
        for name in ("disk", "nic"):
            with pytest.raises(ValueError, match=f"^{name}: "):
                read_hardware(**{name: text})


def test_a_node_overrides_its_region_and_that_overrides_all():
    hardware = read_hardware("1ms;region:eu=2ms;n3=none;n5=3ms", regions="us:1,eu:2,asia:1;n6=asia")
    assert hardware.by_region(range(1, 7)) == {"us": (1, 5), "eu": (2, 3), "asia": (4, 6)}
    assert [hardware.disk(node).sync_ns // MS for node in range(1, 7)] == [1, 2, 0, 1, 3, 1]


def test_distances_are_known_or_given_and_a_client_can_be_alone_in_its_region():
    known = read_hardware(regions="us:2,eu:1", client_region="asia")
    assert [known.one_way_ns(1, other) for other in (2, 3)] == [0, 43 * MS]
    assert (known.client_one_way_ns(1), known.client_one_way_ns(1, "us")) == (81 * MS, 0)
    given = read_hardware(regions="us,eu,moon", round_trips="10ms,moon:us=2s,us:us=2ms")
    assert [given.one_way_ns(1, other) // MS for other in (1, 2, 3, 4)] == [0, 5, 1_000, 1]


@pytest.mark.parametrize(
    ("texts", "problem"),
    [
        ({"regions": "us,moon"}, "add --round-trips us:moon=80ms"),
        ({"regions": "us:2,eu"}, "for every region, or for none"),
        ({"regions": "us,eu;n2=ue"}, "no region 'ue'; choose from: us, eu"),
        ({"regions": "us,eu", "round_trips": "80"}, "with its unit"),
        ({"regions": "us,eu", "round_trips": "us:ue=80ms"}, "no region 'ue'"),
        ({"round_trips": "80ms"}, "need regions"),
        ({"client_region": "eu"}, "needs regions"),
        ({"disk": "region:eu=1ms"}, "add --regions"),
        ({"disk": "1MB/s,2MB/s"}, "two values"),
        ({"nic": "leader=1MB/s"}, "not a node or a region"),
        ({"disk": "n1="}, "write NODE=VALUE"),
        ({"disk": "n1=1ms;N1=2ms"}, "two values for n1"),
        ({"disk": "0iops"}, "not from 1iops"),
        ({"disk": "2s"}, "limit of 1s"),
        ({"disk": "1" * 5000}, "more than 4096 characters"),
        ({"nic": "up:1MB/s"}, "out:RATE,in:RATE"),
        ({"regions": "us,US"}, "us is named twice"),
        ({"regions": "us:two"}, "write us:2"),
        ({"regions": ",".join(f"r{x}" for x in range(26))}, "at most 25"),
        ({"regions": "n1=us"}, "regions of all nodes first"),
        ({"regions": "us,eu;leader=us"}, "is not a node"),
        ({"regions": "a" * 33}, "at most 32"),
        ({"regions": "us,asia", "client_region": "aisa"}, "did you mean 'asia'"),
        ({"regions": "1st"}, "begin with a letter"),
        ({"regions": "us,eu", "round_trips": "us=80ms"}, "us:eu=80ms"),
        ({"regions": "us,eu", "round_trips": "us:eu=1ms,eu:us=2ms"}, "two times for eu:us"),
    ],
)
def test_a_text_that_would_be_ignored_is_refused(texts, problem):
    with pytest.raises(ValueError, match=problem):
        read_hardware(**texts)
