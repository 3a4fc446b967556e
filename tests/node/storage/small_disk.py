"""Three nodes on one small disk: `unshare --mount python -m tests.node.storage.small_disk PLACE MIB GROUPS`.

Mounts a disk of so many MiB, in memory, at PLACE: it goes with this process. Prints a line per scene.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from cluster import ClusterSpec, LocalCluster
from cluster.client.types import ClientError, DefiniteError
from cluster.view.frames import ClusterFrame
from node.lanes.client_wire import Status

WAIT_S = 60
VALUE = os.urandom(20_000)


def fill(cluster: LocalCluster) -> None:
    """Overwrite some keys until the disk has been full for a second."""
    taken, deadline = time.monotonic(), time.monotonic() + WAIT_S
    with cluster.client() as client:
        while time.monotonic() < taken + 1:
            assert time.monotonic() < deadline, "the disk never fills up"
            with suppress(ClientError):
                client.put_many([(b"k%d" % number, VALUE) for number in range(32)], 5)
                taken = time.monotonic()


def goes_on(cluster: LocalCluster) -> None:
    """See that every node catches up, and that puts resume.

    On the way the disk is full again for moments, because a snapshot takes space before it frees any.
    """

    def is_whole(frame: ClusterFrame) -> bool:
        found = [node.snapshot for node in frame.nodes if node.snapshot and node.snapshot.groups]
        ends = {
            tuple(getattr(group, end) for group in each.groups)
            for each in found
            for end in ("commit", "durable", "applied")
        }
        return len(found) == 3 and len(ends) == 1 and not any(n.wal.disk_full for n in found)

    def takes_a_put(frame: ClusterFrame) -> bool:
        try:
            return is_whole(frame) and client.put(b"k0", b"taken", WAIT_S).code == 0
        except DefiniteError as error:
            if error.status is not Status.DISK_FULL:
                raise
            return False

    with cluster.client() as client:
        cluster.wait_for(takes_a_put, WAIT_S, "puts do not resume")
    cluster.wait_for(is_whole, WAIT_S, "a node is behind, or its disk stays full")


def take_all(place: Path) -> None:
    """Take every free byte, as another program that never stops."""
    with (place / "other").open("ab", buffering=0) as file:
        for size in (1 << 20, 4096):
            with suppress(OSError):
                while file.write(bytes(size)):
                    pass


def without_a_free_byte(cluster: LocalCluster, place: Path) -> None:
    """Start all nodes on a disk that somebody else filled: they serve reads and take deletes."""
    take_all(place)
    cluster.act("kill", "all")
    take_all(place)
    cluster.act("start", "all")
    take_all(place)
    with cluster.client() as client:
        assert client.get(b"k1", WAIT_S).item is not None
        with suppress(ClientError):
            deadline = time.monotonic() + WAIT_S
            while time.monotonic() < deadline:  # the nodes give back what they can spare
                take_all(place)
                client.put(b"k1", VALUE, 5)
            raise AssertionError("a put needs space")
        assert client.delete(b"k1", WAIT_S).code == 0
        assert client.get(b"k1", WAIT_S).item is None
    (place / "other").unlink()


def away(cluster: LocalCluster) -> str:
    leader = cluster.wait_for(lambda frame: frame.leader() is not None, WAIT_S).leader()
    return next(f"n{number}" for number in (1, 2, 3) if number != leader)


def main(place: Path, mib: str, groups: str) -> None:
    """Play the scenes."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mib}m", "tmpfs", place], check=True)
    spec = ClusterSpec(name="small", data_dir=place / "data", groups=int(groups))
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(WAIT_S)
        for scene in ("resume", "restart", "leader dies"):
            frozen = away(cluster)
            cluster.act("pause", frozen)
            fill(cluster)
            if scene == "restart":
                cluster.act("kill", "all")
                cluster.act("start", "all")
            elif scene == "leader dies":
                cluster.wait_for(lambda frame: frame.leader() is not None, WAIT_S)
                cluster.act("kill", "leader")
                cluster.act("resume", frozen)
                cluster.act("start", "down")
            else:
                cluster.act("resume", frozen)
            with cluster.client() as client:
                assert client.get(b"k1", WAIT_S).item is not None
            goes_on(cluster)
            print(scene, flush=True)
        without_a_free_byte(cluster, place)
        goes_on(cluster)
        print("no free byte", flush=True)


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]), *sys.argv[2:])
    finally:  # the disk goes with this process
        for log in sorted(Path(sys.argv[1]).glob("data/n*/node.log")):
            print(log, *log.read_text().splitlines()[-8:], sep="\n", file=sys.stderr)
