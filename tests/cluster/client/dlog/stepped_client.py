"""A client that halts before one step of a transaction, so that a test can strike there.

    python -m tests.cluster.client.dlog.stepped_client RUN_DIR STEP copy NAME
    python -m tests.cluster.client.dlog.stepped_client RUN_DIR STEP transfer NUMBER

A step is a request to the map or an append. Before step STEP it prints "halted", and waits for a line.
"""

import contextlib
import json
import sys
import threading
from itertools import count
from pathlib import Path

from raftdeck import GroupConsumer, LocalCluster, Percolator, TransactionalProducer

from cluster.client.dlog.errors import FencedError
from cluster.client.dlog.map import Map
from cluster.client.dlog.session import Session
from cluster.client.types import ClientError, DefiniteError
from node.dlog.messages import Append

LISTS = ACCOUNTS = 2
TTL_MS = 300


def halt_at(step):
    """Count the steps from now on."""
    steps, lock, do, send = count(1), threading.Lock(), Map.do, Session._send

    def passes():
        with lock:
            if next(steps) == step:
                print("halted", flush=True)
                sys.stdin.readline()

    async def counted_do(self, subject):
        if is_armed.is_set():
            passes()
        return await do(self, subject)

    def counted_send(self, node, number, request):
        if is_armed.is_set() and isinstance(request, Append):
            passes()
        send(self, node, number, request)

    is_armed = threading.Event()
    Map.do, Session._send = counted_do, counted_send  # type: ignore[method-assign]
    return is_armed


def copy(endpoints, name, is_armed):
    """Copy the log `in` to `out` and `audit`, up to its end."""
    with (
        contextlib.suppress(FencedError),
        TransactionalProducer(endpoints, name, expire_s=2) as producer,
        GroupConsumer(endpoints, "in", "copy", follow=False, session_s=2) as consumer,
    ):
        while not consumer.has_ended:
            try:
                if entries := consumer.poll(0.1):
                    is_armed.set()
                    with producer.transaction(consumer):
                        for number, entry in enumerate(entries):
                            producer.send("out", entry.value, partition=number % 2)
                            producer.send("audit", entry.value)
            except FencedError:
                raise
            except ClientError:
                consumer.rewind()


def transfer(transaction, number):
    """Move money, and append `number` to a list; with 0, only read. Return the lists and balances before."""
    lists = [transaction.get(b"list %d" % n) or b"" for n in range(LISTS)]
    balances = [int(transaction.get(b"account %d" % n) or 1_000) for n in range(ACCOUNTS)]
    if number:
        transaction.put(b"list %d" % (number % LISTS), lists[number % LISTS] + b" %d" % number)
    if number > 0:
        for account, by in enumerate((1, -1) if number % 2 else (-1, 1)):
            transaction.put(b"account %d" % account, b"%d" % (balances[account] + by))
    return [[*map(int, text.split())] for text in lists], balances


def attempt(store, number):
    """Return "ok" with what the transaction has read, or "fail" or "info"."""
    try:
        with store.transaction() as transaction:
            seen = transfer(transaction, number)
    except ClientError as error:
        return "fail" if isinstance(error, DefiniteError) else "info", None
    return "ok", seen


if __name__ == "__main__":
    _, run_dir, step, what, argument = sys.argv
    with LocalCluster(Path(run_dir)) as cluster:
        found = cluster.endpoints()
    armed = halt_at(int(step))
    if what == "copy":
        copy(found, argument, armed)
    else:
        with Percolator(found, ttl_ms=TTL_MS) as percolator:
            armed.set()
            print(json.dumps(attempt(percolator, int(argument))))
