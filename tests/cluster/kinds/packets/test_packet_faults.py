"""Each fault of links and clients, as the kernel's own TCP and UDP feel it on the packet switch."""

import errno
import random
import selectors
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.external.switch.entry import CLIENTS, address_of
from node.system.backoff import backoff_s
from tests.support.packets import inside, needs_packets
from tests.support.servers import servers
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(1), needs_packets]
LONG_S = 600


@pytest.fixture(scope="module")
def cluster(module_home):
    recipe = module_home / "idle.toml"
    recipe.write_text('network = "packets"\n[[run]]\ncommand = "sleep 3600"\n')
    with servers(module_home, recipe) as cluster:
        yield cluster


@pytest.fixture
def net(cluster):
    with inside(cluster) as net:
        yield net
    cluster.node.heal()


def strikes(cluster, result):
    return next(fault.strikes for fault in cluster.faults() if fault.number == result.fault)


def is_silent(link):
    with selectors.DefaultSelector() as waiter:
        waiter.register(link, selectors.EVENT_READ)
        return not waiter.select(0)


def until_end(cluster, sender, receiver, address):
    """Heal, and return all datagrams up to a last one."""
    cluster.node.heal()
    sender.sendto(b"end", address)
    return list(iter(lambda: receiver.recv(1 << 16), b"end"))


def await_switch(net, node):
    """Wait until the switch has taken all that a node has sent: it also handles a node's packets in order."""
    probe = net.socket(node, socket.SOCK_DGRAM)
    probe.setsockopt(socket.IPPROTO_IP, 11, 1)  # IP_RECVERR
    probe.connect((address_of(99), 9))
    probe.send(b"?")
    with pytest.raises(OSError, match="No route to host"):
        probe.recv(1)


def transfer(link, accepted, size):
    sent = random.Random(1).randbytes(size)
    with ThreadPoolExecutor(1) as pool, accepted.makefile("rb") as stream:
        sending = pool.submit(link.sendall, sent)
        assert stream.read(size) == sent
        sending.result()


def test_a_partition_drops_datagrams_and_lets_a_connect_time_out(cluster, net):
    listener, (receiver, address), (sender, _) = net.listener(1), net.udp(1), net.udp(2)
    cut = cluster.net.isolate("n1", seconds=LONG_S)
    for _ in range(5):
        sender.sendto(b"lost", address)
    until(lambda: strikes(cluster, cut) == 5)
    caller = net.socket(2)
    caller.settimeout(0.05)
    with pytest.raises(TimeoutError):
        caller.connect(listener.getsockname())
    caller.close()
    until(lambda: strikes(cluster, cut) > 5)
    assert "packets hit" in cluster.faults()[-1].proof
    assert is_silent(listener)
    transfer(*net.pair(2, 3), 1000)
    transfer(*net.pair(CLIENTS, 1), 1000)
    assert until_end(cluster, sender, receiver, address) == []


def test_a_one_way_cut_lets_the_other_direction_pass(cluster, net):
    (first, to_first), (second, to_second) = net.udp(1), net.udp(2)
    mute = cluster.net.mute("n1", seconds=LONG_S)
    first.sendto(b"lost", to_second)
    second.sendto(b"heard", to_first)
    assert first.recv(9) == b"heard"
    until(lambda: strikes(cluster, mute) == 1)
    assert until_end(cluster, first, second, to_second) == []


@pytest.mark.parametrize(("verb", "change"), [("loss", -1), ("corrupt", -1), ("duplicate", 1)])
def test_the_proof_counts_exactly_the_datagrams_that_were_lost_or_doubled(
    cluster, net, verb, change
):
    (receiver, address), (sender, _) = net.udp(1), net.udp(2)
    fault = getattr(cluster.net, verb)("n2", odds=30, seconds=LONG_S, seed=1)
    sent = [b"%03d" % number * 30 for number in range(100)]
    for datagram in sent:
        sender.sendto(datagram, address)
    await_switch(net, 2)
    received = until_end(cluster, sender, receiver, address)
    assert 10 < strikes(cluster, fault) < 50
    assert len(received) == 100 + change * strikes(cluster, fault)
    assert set(received) <= set(sent)


def test_later_datagrams_overtake_those_that_are_reordered(cluster, net):
    (receiver, address), (sender, _) = net.udp(1), net.udp(2)
    cluster.net.reorder("n2", odds=30, by=LONG_S / 10, seconds=LONG_S, seed=1)
    for number in range(50):
        sender.sendto(bytes([number]), address)
    await_switch(net, 2)
    received = [number for (number,) in until_end(cluster, sender, receiver, address)]
    assert received != sorted(received) == list(range(50))


@pytest.mark.parametrize(
    ("verb", "options"),
    [
        ("loss", {"odds": 2}),
        ("corrupt", {"odds": 2}),
        ("duplicate", {"odds": 20}),
        ("reorder", {"odds": 20, "by": 0.005}),
        ("delay", {"by": 0.005}),
        ("bandwidth", {"rate": 5_000_000}),
    ],
)
def test_tcp_delivers_every_byte_through_a_bad_link(cluster, net, verb, options):
    link, accepted = net.pair(1, 2)
    fault = getattr(cluster.net, verb)("n1", seconds=LONG_S, seed=1, **options)
    transfer(link, accepted, 500_000)
    # Faults strike packets of 1,500 bytes, and not the 64 KiB that pass at once without a fault.
    assert strikes(cluster, fault) > 500_000 / 1_500 * options.get("odds", 100) / 100 / 3


@pytest.mark.long(1, core=True)
def test_a_cut_ends_and_tcp_delivers_what_was_sent_during_it(cluster, net):
    link, accepted = net.pair(1, 2)
    cut = cluster.net.cut("n1", peer="n2", seconds=LONG_S)
    link.send(b"late")
    until(lambda: strikes(cluster, cut))
    hosts = [node.process.pid for node in cluster.frame().nodes]
    until(lambda: backoff_s(hosts) > 0.5)
    assert is_silent(accepted)
    cluster.net.heal()
    assert accepted.recv(9) == b"late"
    until(lambda: backoff_s(hosts) == 0)


def test_a_large_datagram_travels_in_fragments_and_a_stream_counts_as_its_packets(cluster, net):
    def sent():
        return cluster.frame().node(3).server.packets.sent

    (receiver, address), (sender, _), before = net.udp(1), net.udp(3), sent()
    sender.sendto(bytes(60_000), address)
    assert len(receiver.recv(1 << 16)) == 60_000
    until(lambda: sent() - before == 41)
    transfer(*net.pair(3, 1), 1_448_000)
    until(lambda: sent() - before > 1_041)


@pytest.mark.parametrize("group", ["224.0.0.251", "10.77.0.255", "255.255.255.255"])
def test_multicast_and_broadcast_reach_all_nodes_on_this_side_of_a_partition(cluster, net, group):
    (first, _), (second, to_second), (sender, _) = net.udp(1, 5353), net.udp(2, 5353), net.udp(3)
    cut = cluster.net.cut("n3", peer="n2", seconds=LONG_S)
    for member in (first, second):
        request = socket.inet_aton("224.0.0.251") + bytes(4)
        member.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
    sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
    sender.sendto(b"who", (group, 5353))
    assert first.recvfrom(9) == (b"who", (address_of(3), sender.getsockname()[1]))
    assert until_end(cluster, sender, second, to_second) == []
    assert strikes(cluster, cut) == 1, "the kernel's report of its groups is no proof"


def test_a_closed_port_refuses_and_the_switch_answers_for_all_other_addresses(net):
    assert net.socket(1).connect_ex((address_of(2), 9)) == errno.ECONNREFUSED
    assert net.socket(1).connect_ex((address_of(99), 9)) == errno.EHOSTUNREACH
    assert net.socket(1).connect_ex(("10.78.0.1", 9)) == errno.ENETUNREACH


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("verb", ["reset", "cut"])
def test_both_ends_of_a_clients_idle_connection_are_reset(cluster, net, verb):
    ends, others, of_nodes = net.pair(CLIENTS, 1), net.pair(CLIENTS, 2), net.pair(2, 1)
    fault = getattr(cluster.client, verb)("n1")
    for end in ends:
        with pytest.raises(ConnectionResetError):
            end.recv(1)
    assert strikes(cluster, fault) == 1
    transfer(*others, 10)
    transfer(*of_nodes, 10)
    expected = errno.ECONNREFUSED if verb == "cut" else 0
    assert net.socket(CLIENTS).connect_ex(net.listener(1).getsockname()) == expected


def test_under_a_cut_of_replies_the_server_gets_the_request(cluster, net):
    link, accepted = net.pair(CLIENTS, 1)
    cluster.client.cut("n1", only="replies", seconds=LONG_S)
    transfer(link, accepted, 10)
    accepted.send(b"done")
    with pytest.raises(ConnectionResetError):
        link.recv(9)


def test_a_hang_keeps_the_packets_of_a_client_until_it_ends(cluster, net):
    link, accepted = net.pair(CLIENTS, 1)
    hang = cluster.client.hang("n1", seconds=LONG_S)
    link.send(b"late")
    until(lambda: strikes(cluster, hang))
    assert is_silent(accepted)
    cluster.client.heal()
    assert accepted.recv(9) == b"late"
