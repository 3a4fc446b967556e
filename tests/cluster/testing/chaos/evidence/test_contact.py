"""Which faults the requests of a user's program have met, by the evidence and with live gateways."""

import json
import socket
from urllib.request import urlopen

import pytest
from kafka import KafkaConsumer, KafkaProducer
from pyarrow import flight

from cluster.client.dlog.admin import Admin
from cluster.common.files.arrivals import DIRECT, QUEUED, SMALL_TALK, open_arrivals
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.contact import has_met
from cluster.testing.chaos.evidence.coverage import coverage_of
from cluster.testing.chaos.evidence.record import CommandRecord, Evidence, PlayedStep, Sample, Scope
from cluster.testing.chaos.scenario.script import Nemesis, Scenario, Step
from cluster.testing.fixture import Deck, VerdictError
from tests.support.waiting import until

LIVE = pytest.mark.long(10)


def run_with(
    arrivals, *, action="kill", by="nemesis", ended_s=13, observed_s=60, samples=(), refused=None
):
    """Return the evidence of a fault at n1 that began at 10 s."""
    nemesis = Nemesis((action,) if by == "nemesis" else ())
    evidence = Evidence(Scenario("", nemesis=nemesis), 1, client=CommandRecord(["true"]))
    evidence.scope = Scope(arrivals={1: [], 2: [], 3: []} | arrivals, observed_s=observed_s)
    evidence.scope.refusals = refused or {}
    ended = ended_s and 1000 * ended_s
    evidence.take([FaultTruth(1, action, (1,), f"{action} n1", 10_000, ended, None, 1, "")])
    evidence.optional = [1] if by == "nemesis" else []
    evidence.played = [] if by == "program" else [PlayedStep(Step(), 10, fault=1)]
    evidence.samples = [Sample(at_s, {1: state}, []) for at_s, state in samples]
    return evidence


@pytest.mark.parametrize(
    ("arrivals", "how", "is_met"),
    [
        pytest.param({1: [1]}, {}, False, id="sleeps"),
        pytest.param({1: [1, 40]}, {}, False, id="wakes long afterwards"),
        pytest.param({1: [1], SMALL_TALK: [11]}, {}, False, id="only its library is awake"),
        pytest.param({1: [1]}, {"by": "step"}, False, id="sleeps through a step"),
        pytest.param({2: [11]}, {}, True, id="works at another node"),
        pytest.param({1: [9.8, 16]}, {"refused": {1: [10.1]}}, True, id="is refused, and backs off"),
        pytest.param({1: [9.8, 16]}, {"refused": {1: [15]}}, True, id="is refused until the node listens"),
        pytest.param({1: [9.8, 16]}, {"refused": {1: [5], 2: [11]}}, False, id="is refused for another reason"),
        pytest.param({1: [9.9, 13.1]}, {}, False, id="sleeps exactly through the outage"),
        pytest.param({1: [9.9, 13.1]}, {"action": "pause"}, False, id="sleeps exactly through a pause"),
        pytest.param({1: [9.9, 13.1]}, {"action": "client-hang"}, False, id="sleeps exactly through a hang"),
        pytest.param({1: [9.9, 13.1]}, {"action": "net-isolate", "by": "step"}, False, id="comes just after a split"),
        pytest.param({1: [20]}, {"action": "client-reset", "by": "step"}, True, id="finds its connection reset"),
        pytest.param({2: [15]}, {"samples": [(16, "starting"), (20, "leader")]}, True, id="works during a slow start"),
        pytest.param({1: [9.8, 19]}, {"samples": [(16, "starting"), (20, "leader")]}, False, id="may have come after a slow start"),
        pytest.param({1: [1]}, {"observed_s": None}, True, id="a run of an earlier release"),
        pytest.param({1: [1]}, {"by": "program"}, False, id="ends after its own fault"),
        pytest.param({1: [1, 61]}, {"by": "program"}, False, id="another client comes later"),
        pytest.param({1: [40]}, {"by": "program"}, True, id="asks after its own fault"),
        pytest.param({SMALL_TALK: [11]}, {"by": "program"}, False, id="only its library follows its own fault"),
        pytest.param({1: [1]}, {"by": "program", "ended_s": None, "refused": {1: [11]}}, True, id="expects a refusal"),
        pytest.param({1: [1]}, {"by": "program", "ended_s": None}, False, id="kills its only node, and ends"),
        pytest.param({2: [1]}, {"by": "program", "ended_s": None}, False, id="cannot have been refused"),
        pytest.param({1: [1, 16], QUEUED: [11]}, {}, True, id="produces into its library's queue"),
        pytest.param({DIRECT: [11]}, {}, True, id="works with raftdeck's client"),
        pytest.param({DIRECT: [1]}, {"by": "program", "ended_s": None}, False, id="only seeds"),
    ],
)  # fmt: skip
def test_a_fault_counts_only_if_a_request_met_it(arrivals, how, is_met):
    missing = coverage_of(run_with(arrivals, **how), []).missing
    assert len(missing) == (not is_met)
    assert all("request" in one.reason and "request" in one.advice for one in missing)


def test_a_refusal_counts_for_the_outage_that_caused_it():
    evidence = run_with({1: [1]}, refused={1: [21]})
    evidence.take([FaultTruth(2, "kill", (1,), "kill n1", 20_000, 23_000, None, 1, "")])
    evidence.played.append(PlayedStep(Step(), 20, fault=2))
    assert [has_met(evidence, fault) for fault in evidence.faults.values()] == [False, True]


def call(cluster, path, node=1, **fields):
    address = cluster.etcd_endpoints()[node]
    return urlopen(f"http://{address}/v3/{path}", json.dumps(fields).encode(), timeout=30)


def put(cluster):
    call(cluster, "kv/put", key="YQ==").close()


def only_before(cluster):
    put(cluster)
    cluster.node.kill(3)


def kills_its_only_node(cluster):
    put(cluster)
    cluster.node.kill(1)


def never(cluster):
    cluster.node.kill(3)


def only_after_the_restart(cluster):
    cluster.node.restart(3)
    cluster.wait_for("healthy=all")
    put(cluster)


def only_a_watch(cluster):
    with call(cluster, "watch", create_request={"key": "YQ=="}) as events:
        events.readline()
        asked_ms = cluster.frame().unix_ms
        cluster.wait_for(lambda frame: frame.unix_ms > asked_ms + 1_000)  # the request is long past
        cluster.node.kill(3)


def expects_a_refusal(cluster):
    put(cluster)
    cluster.node.kill(1)
    with pytest.raises(OSError, match="refused"):
        put(cluster)


def retries_without_a_timeout(cluster):
    host, port = cluster.etcd_endpoints()[1].split(":")
    cluster.node.kill(1)

    def is_seen():
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((host, int(port)))
        return open_arrivals(cluster.run_dir)[1]

    until(is_seen)


def expects_a_timeout(cluster):
    cluster.node.pause(1)
    with pytest.raises(TimeoutError):
        urlopen(f"http://{cluster.etcd_endpoints()[1]}/v3/kv/put", b"{}", timeout=0.1)


def checks_with_raftdecks_client(cluster):
    with cluster.client() as client:
        put(cluster)
        cluster.node.kill(3)
        assert client.get(b"a", 30).item is not None


def lists_the_logs(cluster):
    with Admin(cluster.endpoints()) as admin:
        cluster.node.kill(3)
        assert admin.logs() == ()


def only_seeds(cluster):
    with cluster.client() as client:
        client.put(b"a", b"1")
        cluster.node.kill(3)


@LIVE
@pytest.mark.process
@pytest.mark.usefixtures("pinned_etcd")
def test_a_block_that_sends_nothing_to_the_real_etcd_is_unknown(home):
    with pytest.raises(VerdictError, match="no request"), Deck(home).etcd(real=True) as cluster:
        never(cluster)


@LIVE
@pytest.mark.process
@pytest.mark.parametrize("service", ["registry", "flight"])
def test_a_request_to_a_service_counts_but_its_address_does_not(home, service):
    def ask(url):
        if service == "registry":
            urlopen(f"{url}/subjects", timeout=30).close()
        else:
            with flight.connect(url) as client:
                list(client.list_flights())

    def asks_only_before(cluster):
        ask(cluster.service_url(service))
        cluster.node.kill("follower")

    deck, settings = Deck(home), {service: True}
    with pytest.raises(VerdictError, match="no request"), deck.kafka(**settings) as cluster:
        asks_only_before(cluster)
    with deck.kafka(**settings) as cluster:
        cluster.node.kill("follower")
        ask(cluster.service_url(service))
    assert deck.results[-1].verdict == "pass"


@LIVE
@pytest.mark.process
@pytest.mark.parametrize("test", [only_before, never, only_seeds, kills_its_only_node])
def test_a_block_whose_requests_met_no_fault_is_unknown(home, test):
    advice = "after the fault, let the program send a request"
    with pytest.raises(VerdictError, match=advice) as raised, Deck(home).etcd() as cluster:
        test(cluster)
    assert raised.value.result.verdict == "unknown"


@LIVE
@pytest.mark.process
@pytest.mark.parametrize(
    "test",
    [
        only_after_the_restart,
        only_a_watch,
        expects_a_refusal,
        retries_without_a_timeout,
        expects_a_timeout,
        checks_with_raftdecks_client,
        lists_the_logs,
    ],
)
def test_a_right_block_with_few_requests_passes(home, test):
    with (deck := Deck(home)).etcd() as cluster:
        test(cluster)
    assert deck.results[0].verdict == "pass"


@LIVE
@pytest.mark.process
def test_kafkas_gateway_tells_work_from_the_small_talk_of_an_idle_client(home):
    with (deck := Deck(home)).kafka(1) as cluster:
        servers = {"bootstrap_servers": cluster.kafka_bootstrap()}
        with KafkaConsumer(**servers) as consumer:
            consumer.topics()
    assert [x for x, times in deck.results[0].evidence.scope.arrivals.items() if times] == [
        SMALL_TALK
    ]
    with deck.kafka(1) as cluster:
        cluster.node.restart(1)
        with KafkaProducer(bootstrap_servers=cluster.kafka_bootstrap()) as producer:
            producer.send("orders", b"pizza").get()
    assert deck.results[1].evidence.scope.arrivals[1]
    assert "requests met 1 of 1 faults" in str(deck.results[1])
