"""Three nodes on one small disk: `unshare --mount python -m tests.node.storage.small_disk PLACE MIB PLAY OPTION`.

Mounts a disk of so many MiB, in memory, at PLACE: it goes with this process. Prints a line per scene.
"""

import http.client
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from confluent_kafka.admin import AdminClient
from raftdeck import Admin, ClusterSpec, Consumer, LocalCluster, LogError, Producer

from cluster.client.types import ClientError, DefiniteError
from cluster.emulator.status.frames import ClusterFrame
from cluster.services.sql.tables import archive
from node.wire.client import Status
from tests.cluster.walk.ports import ALL_KEYS

WAIT_S = 60
VALUE = os.urandom(20_000)


def fill(cluster: LocalCluster, place: Path) -> None:
    """Overwrite some keys with half as many bytes as the disk has. Then another program takes the room."""
    total = shutil.disk_usage(place).total
    pairs = [(b"k%d" % number, VALUE) for number in range(32)]
    with cluster.client() as client:
        for _ in range(total // 2 // (32 * len(VALUE))):
            with suppress(ClientError):
                client.put_many(pairs, 5)
    with (place / "other").open("wb") as file:
        size = shutil.disk_usage(place).free - total // 12
        os.posix_fallocate(file.fileno(), 0, max(1, size))

    def refuses_a_put(_: ClusterFrame) -> bool:
        leave_free(place, total // 12)  # the nodes may have made room already
        try:
            client.put(b"k0", VALUE, 5)
        except ClientError as error:
            return isinstance(error, DefiniteError) and error.status is Status.DISK_FULL
        return False

    with cluster.client() as client:
        cluster.wait_for(refuses_a_put, WAIT_S, "the disk does not fill up")
    os.truncate(place / "other", max(1, size))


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


def until_full(write: Callable[[int], object]) -> int:
    """Write until the disk has been full for two seconds. Return the number of writes."""
    count, taken = 0, time.monotonic()
    while time.monotonic() < taken + 2:
        with suppress(ClientError, LogError):
            write(count)
            count, taken = count + 1, time.monotonic()
    return count


def keys(place: Path, engine: str) -> None:
    """Fill the disk with keys, and delete them."""
    spec = ClusterSpec(name="small", data_dir=place / "data", engine=engine)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        cluster.wait_ready(WAIT_S)
        for scene in ("own keys", "no free byte"):
            count = until_full(lambda n: client.put(b"%d" % n, os.urandom(100_000), WAIT_S))
            if scene == "no free byte":
                take_all(place)
            for number in range(count):
                assert client.delete(b"%d" % number, WAIT_S).code == 0
            goes_on(cluster)
            print(scene, flush=True)


def records(place: Path, how: str) -> None:
    """Fill the disk with records between those of a small log, and `remove` or `trim` them."""
    with LocalCluster.launch(ClusterSpec(name="small", data_dir=place / "data")) as cluster:
        cluster.wait_ready(WAIT_S)
        endpoints, kept = cluster.endpoints(), []

        def write(name: str, number: int) -> None:
            with Producer(endpoints, name) as large, Producer(endpoints, "kept") as small:
                small.send(b"%d" % number).result()
                kept.append(b"%d" % number)
                for _ in range(4):
                    large.send(os.urandom(250_000)).result()

        with Admin(endpoints) as admin:
            admin.create("kept")
            for name, scene in (("first", "own records"), ("second", "no free byte")):
                admin.create(name)
                until_full(partial(write, name))
                if scene == "no free byte":
                    take_all(place)
                if how == "remove":
                    admin.remove(name)
                else:
                    admin.trim(name, 0, admin.offsets(name)[0].stop)
                goes_on(cluster)
                print(scene, flush=True)
        with Consumer(endpoints, "kept", follow=False) as consumer:
            assert [entry.value for entry in consumer] == kept


def bytes_in(place: Path, pattern: str) -> int:
    total = 0
    with suppress(FileNotFoundError):
        for path in place.glob(pattern):
            total += path.stat().st_size
    return total


def leave_free(place: Path, size: int) -> None:
    """Let another program take all but `size` bytes."""
    with (place / "other").open("ab") as file, suppress(OSError):
        os.posix_fallocate(file.fileno(), file.tell(), shutil.disk_usage(place).free - size)


def garbage(place: Path, engine: str) -> None:
    """Fill the disk while only the engines' files still hold the deleted values."""
    spec = ClusterSpec(name="small", data_dir=place / "data", engine=engine)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        cluster.wait_ready(WAIT_S)
        client.put(b"kept", VALUE, WAIT_S)
        for number in range(30):
            client.put(b"%d" % number, os.urandom(200_000), WAIT_S)
        assert bytes_in(place, "data/n*/engine/0/*") > 10 << 20
        for number in range(30):
            assert client.delete(b"%d" % number, WAIT_S).code == 0

        def have_shrunk(_: ClusterFrame) -> bool:
            leave_free(place, 8 << 20)
            return bytes_in(place, "data/n*/engine/0/*") < 4 << 20

        cluster.wait_for(have_shrunk, WAIT_S, "the engines keep deleted values")
        (place / "other").unlink()
        goes_on(cluster)
        assert client.get(b"kept", WAIT_S).item.value == VALUE
        cluster.act("kill", "all")
        cluster.act("start", "all")
        assert client.get(b"kept", WAIT_S).item.value == VALUE
        assert client.get(b"0", WAIT_S).item is None
        print("shrunk", flush=True)


def in_flight(place: Path, stalled: str) -> None:
    """Take the last byte while the `stalled` nodes have accepted a large put, but not written it."""
    with (
        LocalCluster.launch(ClusterSpec("small", place / "data", engine="lmdb")) as cluster,
        cluster.client() as client,
        cluster.client() as writer,
        ThreadPoolExecutor() as pool,
    ):
        cluster.wait_ready(WAIT_S)
        writer.put_many([(b"k1", VALUE), (b"k2", VALUE)], WAIT_S)
        with Admin(cluster.endpoints()) as admin:
            admin.create("events")
        append(cluster, "events", 0)

        def have_accepted(frame: ClusterFrame) -> bool:
            queued = [x.snapshot.wal.queued_bytes > 1 << 20 for x in frame.nodes if x.snapshot]
            return sum(queued) == (3 if stalled == "all" else 2)

        cluster.disk.stall(stalled, seconds=WAIT_S)
        pool.submit(client.put, b"first", b"", 5)  # the log's thread stalls in its sync
        cluster.wait_for(
            lambda x: sum(n.snapshot.wal.queued_bytes > 0 for n in x.nodes) > 1, WAIT_S
        )
        pool.submit(writer.put, b"large", os.urandom(4 << 20), 5)
        cluster.wait_for(have_accepted, WAIT_S, "the put is not in flight")
        pool.shutdown()
        take_all(place)
        cluster.disk.heal("all")

        def takes_a_delete(_: ClusterFrame) -> bool:
            take_all(place)
            with suppress(ClientError):
                return client.delete(b"k1", 2).code == 0
            return False

        cluster.wait_for(takes_a_delete, WAIT_S, "deletes wait behind the put")
        assert client.get(b"k2", WAIT_S).item.value == VALUE
        assert client.get(b"large", WAIT_S).item is None
        (place / "other").unlink()
        goes_on(cluster)
        append(cluster, "events", 1)
        with Consumer(cluster.endpoints(), "events", follow=False) as consumer:
            assert len(list(consumer)) == 2
        print("dropped", flush=True)


def ports(place: Path, _: str) -> None:
    """Fill the disk, and empty it through the ports."""
    spec = ClusterSpec("small", place / "data", etcd=True, etcd_port=0, kafka=True, kafka_port=0)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        cluster.wait_ready(WAIT_S)
        brokers = ",".join(cluster.api_endpoints("kafka", WAIT_S).values())
        address = cluster.api_endpoints("etcd", WAIT_S)[1]
        with Admin(cluster.endpoints()) as admin:
            admin.create("topic")
        until_full(partial(append, cluster, "topic"))
        take_all(place)
        kafka = AdminClient({"bootstrap.servers": brokers, "log_level": 0})
        kafka.delete_topics(["topic"])["topic"].result(WAIT_S)
        goes_on(cluster)
        print("DeleteTopics", flush=True)
        (place / "other").unlink()
        until_full(lambda n: client.put(b"%d" % n, os.urandom(100_000), WAIT_S))
        take_all(place)
        with closing(http.client.HTTPConnection(address, timeout=WAIT_S)) as link:
            link.request("POST", "/v3/kv/deleterange", ALL_KEYS)
            reply = link.getresponse()
            assert reply.status == http.HTTPStatus.OK, reply.read()
        goes_on(cluster)
        print("DeleteRange", flush=True)


def append(cluster: LocalCluster, log: str, _: int) -> None:
    with Producer(cluster.endpoints(), log) as producer:
        producer.send(os.urandom(500_000)).result()


def archived(place: Path, _: str) -> None:
    """Start on a full disk that holds an archive, and remove its log."""
    spec = ClusterSpec(name="small", data_dir=place / "data", archive=True)
    with LocalCluster.launch(spec) as cluster, Admin(cluster.endpoints()) as admin:
        cluster.wait_ready(WAIT_S)
        admin.create("events")
        archive(admin, "events", segment_s=1, trim=True)
        for number in range(8):
            append(cluster, "events", number)
        cluster.wait_for(lambda _: admin.offsets("events")[0].start >= 8, WAIT_S, "no archive")
    assert bytes_in(place, "data/archive/*.parquet") > 4_000_000
    leave_free(place, 4 << 20)
    with LocalCluster.launch(spec) as cluster, Admin(cluster.endpoints()) as admin:

        def is_gone(_: ClusterFrame) -> bool:
            leave_free(place, 4 << 20)
            return not bytes_in(place, "data/archive/*.parquet")

        cluster.wait_for(lambda frame: is_gone(frame) or frame.leader() is not None, WAIT_S)
        admin.remove("events")
        cluster.wait_for(is_gone, WAIT_S, "the archive stays")
        (place / "other").unlink()
        goes_on(cluster)
        print("removed", flush=True)


def absent(place: Path, groups: str) -> None:
    """Fill the disk while a node is frozen."""
    spec = ClusterSpec(name="small", data_dir=place / "data", groups=int(groups))
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(WAIT_S)
        for scene in ("resume", "restart", "leader dies"):
            frozen = away(cluster)
            cluster.act("pause", frozen)
            fill(cluster, place)
            if scene == "restart":
                cluster.act("kill", "all")
                cluster.act("start", "all")
            elif scene == "leader dies":
                cluster.wait_for(lambda frame: frame.leader() is not None, WAIT_S)
                cluster.act("kill", "leader")
                cluster.act("resume", frozen)
                with cluster.client() as client:
                    assert client.delete(b"k2", WAIT_S).code == 0
                cluster.act("start", "down")
            else:
                cluster.act("resume", frozen)
            with cluster.client() as client:
                assert client.get(b"k1", WAIT_S).item is not None
            goes_on(cluster)
            (place / "other").unlink()
            print(scene, flush=True)
        without_a_free_byte(cluster, place)
        goes_on(cluster)
        print("no free byte", flush=True)


def main(place: Path, mib: str, play: str, option: str) -> None:
    """Play the scenes."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mib}m", "tmpfs", place], check=True)
    plays = (absent, keys, records, garbage, in_flight, ports, archived)
    {each.__name__: each for each in plays}[play](place, option)


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]), *sys.argv[2:])
    finally:  # the disk goes with this process
        subprocess.run(
            ["du", "-ak", "--threshold=200k", sys.argv[1]], stdout=sys.stderr, check=False
        )
        for log in sorted(Path(sys.argv[1]).glob("data/n*/node.log")):
            print(log, *log.read_text().splitlines()[-8:], sep="\n", file=sys.stderr)
