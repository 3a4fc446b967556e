"""Plays a test of a server in memory, on virtual time, with the product's own clients and judges.

The workload has its default rate and clients. Three nodes share one `Service`. All of them are killed twice, and
between the kills n3 is cut off. The flaws of replication and storage are the same for every service, so they are here:

    loses_tail     a kill takes the last one to two seconds
    forgets        a kill takes everything
    stale_reads    n3 answers reads from its own copy while it is cut off
    stays_behind   n3 never updates that copy again
"""

import copy
import heapq
import inspect
import io
from functools import partial
from itertools import count
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from cluster.client.types import DefiniteError
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.record import Evidence, Scope
from cluster.testing.chaos.play import clients
from cluster.testing.chaos.profiles import profile_of
from cluster.testing.chaos.scenario.script import Nemesis, Scenario, ScenarioCluster, Traffic
from cluster.testing.chaos.workloads.base import Pause
from cluster.testing.check.budget import Budget
from cluster.testing.check.formats.detect import read_history
from cluster.testing.kinds.server.clients.scenarios import RATE
from cluster.testing.kinds.server.clients.transport import ClientTransport
from tests.planted.promises import services
from tests.planted.promises.store import Store
from tests.support.paths import ROOT

SERVICES = {
    "echo": services.Answers, "unique-ids": services.Answers, "g-set": services.Set,
    "broadcast": services.Broadcast, "g-counter": services.Counter, "pn-counter": services.Counter,
    "lin-kv": services.Registers, "kafka": services.Logs, "txn-rw-register": services.Transactions,
    "txn-list-append": services.Transactions,
}  # fmt: skip
DOWN_S, CUT_S, TIMEOUT_S = 2, 4, 5
RACE_S = 0.0002
"""How long a request waits at a `yield` of its service."""


class World:
    """`workload` is a name, with "client " before it for the lock, queue and bank of a client, or a file."""

    def __init__(self, workload, seed, seconds, **flaws):
        self.rng, self.flaws, self.seconds = Random(seed), flaws, seconds
        self.make, traffic = _setting(workload)
        self.service = self.make(**flaws)
        self.transport = clients.Transport if self.make is Store else ClientTransport
        shape = ScenarioCluster(3, server="" if self.make is Store else "toy")
        scenario = Scenario("", cluster=shape, workload=traffic, nemesis=Nemesis(("kill",)))
        self.evidence = Evidence(scenario, seed, scope=Scope())
        self.due, self.order = [], count()
        self.life, self.lives, self.is_down, self.is_cut, self.copy = 0, {}, False, False, None

    def play(self):
        """Return the findings that do not pass."""
        stream, evidence = io.StringIO(), self.evidence
        transport = SimpleNamespace(
            nodes=(), problem="", delivery=self.transport.delivery, begin_final=lambda: None
        )
        with (
            patch.object(clients, "monotonic_ns", lambda: round(self.service.now * 1e9)),
            patch.object(clients, "ThreadPoolExecutor", lambda *_: self),
            patch.object(clients.Scheduler, "see"),
        ):
            self.clients = running = clients.Clients(evidence, transport, stream, 0)
            running.start(None)
            self._spawn(self._faults())
            self._spawn(self._copies())
            self.result()
            evidence.scope.healed_s = self.service.now
            running.finish()
            running.read_across(self._crash)
        self.history = read_history(stream.getvalue().encode())
        judged = profile_of(evidence.scenario).judge.judge_history(evidence, self.history, Budget())
        return [one for one in (*judged.findings, *evidence.found) if one.verdict != "pass"]

    def submit(self, _drive, phase, client, **_):
        """Take the place of the clients' pool of threads, and of its futures."""
        self._spawn(self._client(client, phase(client)))
        return self

    def result(self):
        while self.due:
            self.service.now, _, task = heapq.heappop(self.due)
            if (seconds := next(task, None)) is not None:
                self._spawn(task, max(seconds, 1e-6))

    def _spawn(self, task, after_s=0):
        heapq.heappush(self.due, (self.service.now + after_s, next(self.order), task))

    def _copies(self):
        while not self.clients.scheduler.is_stopped:
            state = self._snapshot()
            yield 1
            self.service.old = state

    def _snapshot(self):
        return {key: copy.copy(value) for key, value in self.service.state.items()}

    def _faults(self):
        calm_s = (self.seconds - 2 * DOWN_S - CUT_S) / 4
        for number, action in enumerate(("kill", "net-isolate", "kill"), 1):
            yield calm_s * self.rng.uniform(0.8, 1.2)
            nodes, lasts_s = ((1, 2, 3), DOWN_S) if action == "kill" else ((3,), CUT_S)
            began = round(1000 * self.service.now)
            self.evidence.faults[number] = FaultTruth(
                number, action, nodes, action, began, None, began + 1000 * lasts_s, 1, ""
            )
            if action == "kill":
                self.is_down = self._crash()
            else:
                self.is_cut, self.copy = True, copy.copy(self.service)
                self.copy.state = self._snapshot()
            yield lasts_s
            self.is_down = self.is_cut = False
        yield calm_s
        self.clients.scheduler.stop()

    def _crash(self):
        self.life += 1
        if "loses_tail" in self.flaws:
            self.service.state = self.service.old
        if "forgets" in self.flaws:
            self.service.state = self.make().state
        return True

    def _client(self, client, routine):
        resume = partial(routine.send, None)
        while True:
            try:
                request = resume()
            except StopIteration:
                return
            try:
                resume = partial(routine.send, (yield from self._ask(client, request)))
            except (ConnectionError, TimeoutError, DefiniteError) as error:
                resume = partial(routine.throw, error)

    def _ask(self, client, request):
        if isinstance(request, Pause):
            return (yield request.seconds)
        yield self.rng.uniform(0.0005, 0.0015)
        if self.make is Store:
            service = self._reached(client, is_read=True)
            if self.is_down or service is None:
                yield 0.1
                raise DefiniteError("no answer")
            service.client = client.number
            return getattr(service, type(request).__name__.lower())(request)
        if self.lives.setdefault(client.name, self.life) != self.life:
            self.lives[client.name] = self.life
            return {"type": "error", "code": 13, "text": "the connection broke"}
        if self.is_down:
            raise ConnectionRefusedError("the node is down")
        fields = dict(request)
        kind = fields.pop("type")
        if (service := self._reached(client, request.request.is_read or kind == "read")) is None:
            return (yield TIMEOUT_S)
        reply = getattr(service, kind)(**fields)
        while inspect.isgenerator(reply):
            try:
                next(reply)
                yield RACE_S
            except StopIteration as end:
                reply = end.value
        return {"type": f"{kind}_ok", **reply}

    def _reached(self, client, is_read):
        """Return the service that answers a client; None if its request hangs."""
        if client.node != "n3" or self.copy is None:
            return self.service
        is_stale = "stays_behind" in self.flaws or (self.is_cut and "stale_reads" in self.flaws)
        if is_read and is_stale:
            return self.copy
        return None if self.is_cut else self.service


def _setting(workload):
    usual = {"rate": RATE, "concurrency": 6}
    if workload.endswith(".py"):
        return services.Registers, Traffic(str(ROOT / "tests/planted/servers" / workload), **usual)
    if workload.startswith("client "):
        make = partial(services.LockQueueBank, acks=True)
        return make, Traffic(workload.split()[1], api="client", **usual)
    if workload in SERVICES:
        return SERVICES[workload], Traffic(workload, **usual)
    return Store, Traffic(workload, input=str(ROOT / "docs/contributing/adr"))
