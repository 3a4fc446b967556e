"""Opens public objects, and ends while they are open. Arguments: how they are closed, a directory, their names."""

import asyncio
import atexit
import contextlib
import faulthandler
import os
import sys
from pathlib import Path

import raftdeck
from raftdeck import Client, ClientError

from cluster.testing.explore.exploration import Exploration, schedule_for
from cluster.testing.fixture import serve_pytest

HOW, HOME, *NAMES = sys.argv[1:]
CLUSTER = raftdeck.LocalCluster.attach(Path(HOME, "data"))
ENDPOINTS = CLUSTER.endpoints()
LOOP = asyncio.new_event_loop()
EXPLORED = contextlib.ExitStack()


@contextlib.contextmanager
def entered(make):
    async def enter():
        return await make().__aenter__()

    opened = LOOP.run_until_complete(enter())
    try:
        yield opened
    finally:
        LOOP.run_until_complete(opened.__aexit__(None, None, None))


def client(enter):
    return enter(CLUSTER.client())


def store(enter):
    return raftdeck.Store(client(enter))


def stage(enter):
    sys.argv[1:] = ["--auto", "--cluster", str(Path(HOME, "stage", "data"))]
    enter(raftdeck.Stage.open("story"))


def explored_block(enter):
    """Only the pytest plugin gives a deck an exploration, so this stands in for it."""
    deck = raftdeck.Deck(Path(HOME), f"{HOW}-explored")
    serve_pytest(deck, Path(HOME), "pytest", Exploration(schedule_for(""), print, "--fault"))
    cluster = EXPLORED.enter_context(deck.etcd(1))
    enter(cluster.explore())


def last_words(enter):
    """A program may still use its clients, wait for earlier work, or make a new client while it cleans up."""
    own, producer = client(enter), enter(raftdeck.Producer(ENDPOINTS, "stuck", timeout=2))
    consumer = enter(raftdeck.Consumer(ENDPOINTS, "log"))
    stack = enter(contextlib.ExitStack())
    stack.callback(lambda: Client(ENDPOINTS).close())
    stack.callback(own.put, b"last", b"words")
    stack.callback(consumer.poll, 0.1)
    stack.callback(producer.send(b"never acknowledged").result)
    stack.callback(own.get_nowait(b"never answered", 2, node=2).result)


OPENERS = {
    "Client": client,
    "AsyncClient": lambda enter: enter(entered(lambda: raftdeck.AsyncClient(ENDPOINTS))),
    "Store.lease": lambda enter: enter(store(enter).lease(60)),
    "Store.lock": lambda enter: enter(store(enter).lock(HOW.encode())),
    "Store.watch": lambda enter: next(enter(contextlib.closing(store(enter).watch(b"key")))),
    "Percolator": lambda enter: enter(enter(raftdeck.Percolator(ENDPOINTS)).transaction()),
    "Admin": lambda enter: enter(raftdeck.Admin(ENDPOINTS)),
    "Producer": lambda enter: enter(raftdeck.Producer(ENDPOINTS, "stuck", timeout=2)).send(b""),
    "Consumer": lambda enter: enter(raftdeck.Consumer(ENDPOINTS, "log")).poll(0),
    "GroupConsumer": lambda enter: enter(raftdeck.GroupConsumer(ENDPOINTS, "log", HOW)).poll(0),
    "TransactionalProducer": lambda enter: enter(
        enter(raftdeck.TransactionalProducer(ENDPOINTS, HOW)).transaction()
    ),
    "AsyncAdmin": lambda enter: enter(entered(lambda: raftdeck.AsyncAdmin(ENDPOINTS))),
    "AsyncProducer": lambda enter: enter(entered(lambda: raftdeck.AsyncProducer(ENDPOINTS, "log"))),
    "AsyncConsumer": lambda enter: enter(entered(lambda: raftdeck.AsyncConsumer(ENDPOINTS, "log"))),
    "Warehouse": lambda enter: enter(enter(raftdeck.Warehouse(CLUSTER)).stream("SELECT 1")),
    "GuestClient": lambda enter: enter(raftdeck.GuestClient(Path(HOME), 1)),
    "FrameStream": lambda enter: enter(contextlib.closing(CLUSTER.stream())),
    "LocalCluster": lambda enter: enter(
        raftdeck.LocalCluster.launch(raftdeck.ClusterSpec(HOW, Path(HOME, HOW), 1))
    ),
    "Deck": lambda enter: enter(raftdeck.Deck(Path(HOME), HOW).cluster(1, workload="register")),
    "Stage": stage,
    "ExploredBlock": explored_block,
    "last words": last_words,
}


def close(name, stack):
    """Print the name, and an error other than that of work that was still pending."""
    outcome = "closed"
    try:
        if HOW == "generator":
            stack.__exit__(GeneratorExit, GeneratorExit(), None)
        else:
            stack.close()
    except BaseException as error:
        outcome = outcome if isinstance(error, ClientError) else repr(error)
    os.write(1, f"{name}\t{outcome}\n".encode())


class Owner:
    def __init__(self, name, stack):
        self.name, self.stack, self.cycle = name, stack, self

    def __del__(self):
        close(self.name, self.stack)


def unfinished(name, stack):
    try:
        yield
    finally:
        close(name, stack)


KEPT = []
for each in NAMES:
    KEPT.append(opened := contextlib.ExitStack())
    OPENERS[each](opened.enter_context)
    if HOW == "del":
        KEPT.append(Owner(each, opened))
    elif HOW == "generator":
        KEPT.append(unfinished(each, opened))
        next(KEPT[-1])
    elif HOW == "atexit":
        atexit.register(close, each, opened)
faulthandler.dump_traceback_later(40, exit=True)
