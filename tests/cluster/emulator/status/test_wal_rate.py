"""What frames say of a node's log, held against its files."""

import random
import time
from contextlib import closing
from operator import sub

import pytest

from cluster.client.api import Client
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.control import FrameStream
from wal import SyncPolicy

pytestmark = [pytest.mark.process, pytest.mark.long(3)]

WAIT_S = 60
VALUE = random.Random(1).randbytes(20_000)


@pytest.fixture
def cluster(tmp_path):
    """The logs cross segments, and keep them all."""
    policy = SyncPolicy(segment_bytes=1 << 20, fill_step_bytes=1 << 18)
    spec = ClusterSpec("rate", tmp_path / "data", wal=policy, retain_bytes=1 << 30)
    with LocalCluster.launch(spec) as running:
        running.wait_ready(WAIT_S)
        yield running


def bytes_in_files(cluster, node):
    """The size of the segments, without the zeros that are written ahead of the records."""
    files = (cluster.spec.data_dir / f"n{node}" / "wal").glob("*.wal")
    return sum(len(path.read_bytes().rstrip(b"\0")) for path in files)


def write(cluster):
    with Client(cluster.endpoints(), WAIT_S) as client:
        client.put_many((b"%d" % key, VALUE) for key in range(75))


def rates_until_idle(frames, node, commit):
    """Return a node's rates until it has applied an index and writes nothing more."""
    rates, deadline = [], time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        frame = frames.newest(WAIT_S)
        if (part := frame.node(node)).rates is not None:
            rates.append(part.rates.wal_bytes_per_s)
            if part.group().applied >= commit and not rates[-1]:
                return rates
    pytest.fail(f"n{node} does not come to rest: {rates}")


def commit_of(cluster):
    return max(part.last_group().commit for part in cluster.frame().nodes)


def sizes(cluster, node):
    """Return the bytes in a node's files, and those that its process has counted."""
    snapshot = cluster.frame().node(node).snapshot
    return bytes_in_files(cluster, node), snapshot.wal.bytes_written if snapshot else 0


def burst(cluster, node):
    before = sizes(cluster, node)
    write(cluster)
    return before


def catch_up(cluster, node):
    commit = cluster.frame().node(node).group().commit
    cluster.act("kill", f"n{node}")
    dead = cluster.frame().node(node)
    assert dead.snapshot is dead.rates is dead.group() is None
    assert dead.last_group().commit >= commit
    before = burst(cluster, node)
    cluster.act("start", f"n{node}")
    return before


def test_the_peak_rate_is_the_size_of_a_burst_in_the_files_also_after_a_restart(cluster):
    """A rate covers one second. A busy machine may stretch that or the burst, so it gets further tries."""
    node = cluster.wait_ready(WAIT_S).leader() % 3 + 1
    with closing(FrameStream(cluster.run_dir)) as frames:
        for cause in (burst, catch_up):
            shares = []
            while pytest.approx(1, abs=0.03) not in shares:
                assert len(shares) < 12, f"{cause.__name__}: rate / bytes in the files: {shares}"
                rates_until_idle(frames, node, commit_of(cluster))
                before = cause(cluster, node)
                peak = max(rates_until_idle(frames, node, commit_of(cluster)))
                written, counted = map(sub, sizes(cluster, node), before, strict=False)
                assert counted == pytest.approx(written, rel=0.001)
                shares.append(peak / written)
