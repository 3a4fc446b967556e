"""Sends the requests of a story to the brokers of one cluster, and notes the answers."""

import random
import socket

from kafka.protocol import admin, consumer, metadata, producer
from kafka.record.memory_records import MemoryRecords

from cluster.emulator.faults.kafka_codes import KAFKA_ERRORS
from cluster.services.kafka.audit import codes_in
from cluster.services.kafka.wire import built
from tests.cluster.services.comparison.kafka import calls as c
from tests.support.waiting import wait_until

NODES = 1, 2, 3
WAIT_S = 60
GROUP, TRANSACTION = 0, 1
_TIMELESS = {"retention.ms": "-1", "segment.ms": str(1 << 60)}
"""The records have old timestamps. Kafka would delete them, or end a segment and with it a fetch."""
_REQUESTS = vars(admin) | vars(consumer) | vars(metadata) | vars(producer)
_TRANSIENT = {KAFKA_ERRORS[x] for x in ("COORDINATOR_LOAD_IN_PROGRESS", "CONCURRENT_TRANSACTIONS")}


def field(answer, name):
    """Return the first field of this name at any depth, or None."""
    if isinstance(answer, dict):
        return answer[name] if name in answer else field(list(answer.values()), name)
    found = (field(x, name) for x in answer) if isinstance(answer, list) else ()
    return next((x for x in found if x is not None), None)


def succeeds(answer):
    return "connection" not in answer and not any(codes_in(answer))


def has(**fields):
    return lambda answer: all(field(answer, x) == y for x, y in fields.items())


def _is_final(answer):
    """Clients repeat a request after some errors, and a Fetch that has returned only a part of the log."""
    batches = list(MemoryRecords(bytes(field(answer, "records") or b"")))
    if batches and batches[-1].next_offset < field(answer, "last_stable_offset"):
        return False
    return _TRANSIENT.isdisjoint(codes_in(answer))


class Client:
    """One connection to each broker. Each of `answers` has a label, a call and its answer."""

    def __init__(self, cluster, seed):
        self.cluster, self.draw = cluster, random.Random(seed)
        self._seed, self.answers = seed, []
        self._addresses, self._links = cluster.api_endpoints("kafka"), {}

    def close(self):
        while self._links:
            self._links.popitem()[1].close()

    def begin(self, node, call, timeout_s=WAIT_S):
        """Send the newest version of a call. Return a function that waits for the answer."""
        request = built(_REQUESTS[f"{call.kind}Request"], call.fields)
        request.API_VERSION = call.versions[-1]
        request.with_header(client_id="compared")
        link = self._links.pop(node, None) or socket.create_connection(
            self._addresses[node].split(":"), WAIT_S
        )
        link.settimeout(timeout_s)
        link.sendall(request.encode(header=True, framed=True))

        def finish():
            with link, link.makefile("rb") as file:
                if not (frame := file.read(int.from_bytes(file.read(4)))):
                    raise ConnectionResetError
                if node not in self._links:
                    self._links[node] = link.dup()
            return (
                request.header.get_response_class().decode(frame, header=True).to_dict(json=False)
            )

        return finish

    def ask(self, node, call, until=_is_final):
        """Repeat a call until its answer is the awaited one, or the time is over. Return the last answer."""
        answer = None

        def is_answered():
            nonlocal answer
            try:
                answer = self.begin(node, call)()
            except ConnectionError:
                answer = {"connection": "closed"}
            return until(answer)

        wait_until(is_answered, WAIT_S)
        return answer

    def wait(self, node, call, until=succeeds):
        answer = self.ask(node, call, until)
        assert until(answer), (node, call, answer)
        return answer

    def compare(self, label, call, node=1, until=_is_final):
        call = call.at(random.Random(f"{self._seed} {label} {call.kind}").choice(call.versions))
        answer = self.ask(node, call, until)
        self.answers.append((label, call, answer))
        return answer

    def compare_all(self, label, *calls, node=1):
        for call in calls:
            self.compare(label, call, node)

    # ---- steps that many stories need -----------------------------------------------------

    def topic(self, name, replicas=NODES, configs=None):
        """Create a topic, and wait until all brokers know it."""
        self.wait(1, c.create(name, list(replicas), _TIMELESS | (configs or {})))
        for node in NODES:
            self.wait(node, c.metadata(name))
        self.wait(replicas[0], c.list_offsets(name))
        return name

    def coordinator(self, name, kind, node=1, *, other_than=None):
        call = c.call("FindCoordinator", 3, 3, key=name, key_type=kind)
        return self.wait(node, call, lambda x: succeeds(x) and x["node_id"] != other_than)[
            "node_id"
        ]

    def name_at(self, prefix, kind, node=1):
        """Return a name that a node coordinates. The two sides hash names differently."""
        names = (f"{prefix}-{n}" for n in range(100))
        name = next(x for x in names if self.coordinator(x, kind) == node)
        if kind == GROUP:
            self.wait(node, c.committed(name))
        else:
            self.wait(
                node,
                c.describe_transaction(name),
                has(error_code=KAFKA_ERRORS["TRANSACTIONAL_ID_NOT_FOUND"]),
            )
        return name

    def producer(self, name=None, node=1, **fields):
        answer = self.wait(node, c.init(c.Producer(name)).but(**fields))
        return c.Producer(name, answer["producer_id"], answer["producer_epoch"])

    def join(self, label, member, topic, node=1):
        if not (member.member_id or member.group_instance_id):
            answer = self.compare(f"{label}, without an id", c.join(member, topic), node)
            member = member._replace(member_id=answer["member_id"])
        answer = self.compare(label, c.join(member, topic), node)
        return member._replace(member_id=answer["member_id"], generation_id=answer["generation_id"])

    def end(self, label, holder, outcome="commit", node=1):
        """End a transaction, and wait for its markers."""
        self.compare(label, c.end(holder, outcome), node)
        self.wait(
            node,
            c.describe_transaction(holder.transactional_id),
            lambda x: "Prepare" not in field(x, "transaction_state"),
        )
