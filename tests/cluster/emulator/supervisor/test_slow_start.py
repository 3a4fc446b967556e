"""Nodes with much data get more time to start. The files here are sparse, and a look at the clock takes a second."""

import itertools
import os
from types import SimpleNamespace

import pytest

from cluster.common.exits import UnfitEnvironmentError
from cluster.common.files.sizes import GIB_BYTES, load_allowance_s
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor import operations


def spec_with(data_dir, gibibytes):
    spec = ClusterSpec(name="large", data_dir=data_dir)
    for node, size in enumerate(gibibytes, 1):
        spec.node_dir(node).mkdir(parents=True)
        (path := spec.node_dir(node) / "snapshot").touch()
        os.truncate(path, int(size * GIB_BYTES))
    return spec


@pytest.mark.parametrize(
    ("gibibytes", "seconds"), [((0.3, 0.3, 0.3), 30), ((0.7, 0.7, 0.7), 90), ((40, 0, 0), 330)]
)
def test_a_start_gives_up_after_a_time_that_grows_with_the_data(
    tmp_path, monkeypatch, gibibytes, seconds
):
    clock = itertools.count()
    monkeypatch.setattr(operations, "time", SimpleNamespace(monotonic=clock.__next__))
    process = SimpleNamespace(alive=True, log=SimpleNamespace(path="node.log"))
    silent = SimpleNamespace(answered_since=lambda *_: False, poll=lambda _: None)
    gateways = SimpleNamespace(run_dir=tmp_path)
    owner = operations.Operations(
        spec_with(tmp_path, gibibytes), {1: process}, silent, None, gateways
    )
    with pytest.raises(
        UnfitEnvironmentError, match=f"n1 runs but does not answer after {seconds} s"
    ):
        list(owner.start(1))
    assert seconds < next(clock) < seconds + 5


def test_the_wait_for_a_cluster_grows_with_the_data_unless_a_timeout_is_given(tmp_path):
    cluster = SimpleNamespace(
        spec=spec_with(tmp_path, (1, 1, 0)),
        _starting_sidecars=list,
        wait_for=lambda _condition, timeout_s, _what: timeout_s,
    )
    assert LocalCluster.wait_ready(cluster) == 80
    assert LocalCluster.wait_ready(cluster, 5) == 5


def test_a_data_directory_may_be_a_link_or_be_gone(tmp_path):
    spec_with(tmp_path / "data", (1,))
    (tmp_path / "link").symlink_to("data")
    assert load_allowance_s(tmp_path / "link") == 30
    assert load_allowance_s(tmp_path / "gone") == 0
