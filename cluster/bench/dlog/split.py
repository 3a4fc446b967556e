"""The part `split`: a partition splits and merges again while a producer writes to it."""

import time
from collections import defaultdict
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from typing import Final

from cluster.bench.dlog.stage import TIMEOUT_S
from cluster.bench.harness import Row
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.consumer import Consumer
from cluster.client.dlog.producer import Producer
from node.dlog.records import Record

KEYS: Final = tuple(b"key-%d" % number for number in range(32))


def split_and_merge(admin: Admin, rounds: int, pause_s: float) -> Row:
    """Write a rising number to each key during the changes, and read all back.

    The producer has its own connections, so it must discover each new route. `max_ms` is its slowest write.
    """
    name = admin.create("bench").name

    def change() -> None:
        for whole in range(0, 3 * rounds, 3):  # a round adds two halves and their merger
            time.sleep(pause_s)
            admin.split(name, whole)
            time.sleep(pause_s)
            admin.merge(name, whole + 1, whole + 2)

    def write(number: int) -> float:
        began = time.monotonic()
        producer.send_many([Record(b"%d" % number, key) for key in KEYS])
        producer.flush()
        return 1e3 * (time.monotonic() - began)

    with Producer(admin.endpoints, name, timeout=TIMEOUT_S) as producer:
        waits = [write(0)]  # it includes the start of the log, so `max_ms` leaves it out
        with ThreadPoolExecutor(1) as pool:
            changes = pool.submit(change)
            while not changes.done():
                waits.append(write(len(waits)))
            changes.result()
        waits.append(write(len(waits)))
    with Consumer(admin.endpoints, name, follow=False) as consumer:
        entries = list(consumer)
    return {
        "who": "split and merge",
        "changes": 2 * rounds,
        "partitions": len({entry.partition for entry in entries}),
        "records": len(KEYS) * len(waits),
        **mistakes(((x.key, int(x.value or b"")) for x in entries), len(waits)),
        "max_ms": max(waits[1:]),
    }


def mistakes(read: Iterable[tuple[bytes | None, int]], writes: int) -> dict[str, int]:
    """Count the differences from the numbers 0 to `writes` - 1, in order, for each key."""
    numbers = defaultdict(list)
    for key, number in read:
        numbers[key].append(number)
    return {
        "lost": sum(len(set(range(writes)).difference(numbers[key])) for key in KEYS),
        "duplicated": sum(len(own) - len(set(own)) for own in numbers.values()),
        "reordered": sum(a > b for own in numbers.values() for a, b in pairwise(own)),
    }
