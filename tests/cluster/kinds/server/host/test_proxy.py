"""The proxies of real servers, in front of `switchboard.py`. Its one port serves both peers and clients."""

import contextlib
import json
import os
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import permutations
from pathlib import Path

import psutil
import pytest

from cluster.common.exits import UnsupportedFaultError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.switch.entry import LOOPBACK
from cluster.kinds.server.host.proxy import STRANDED_MAX
from cluster.kinds.server.layout import read_layout
from node.faults.rules import Rule, write_rules
from node.raft.types import FOREVER
from tests.support.commands import run_raftdeck
from tests.support.packets import inside
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]
WAIT_S = 60
LONG = {"for_ms": 300_000}
COMMAND = [sys.executable, "-IS", str(Path(__file__).with_name("switchboard.py")), "{listen.data}"]


class Board:
    def __init__(self, cluster, stack):
        self.cluster, self.stack = cluster, stack
        self.layout = read_layout(cluster.spec.data_dir)
        self.inside = stack.enter_context(inside(cluster))

    def listener(self, node):
        return self.layout[node]["data"].outer

    def inner(self, node):
        return self.layout[node]["data"].inner

    def dial(self, port, *commands):
        if port in map(self.inner, self.layout):
            link = self.inside.socket(LOOPBACK)
            link.connect(("127.0.0.1", port))
        else:
            link = self.stack.enter_context(socket.create_connection(("127.0.0.1", port), WAIT_S))
        link.sendall("".join(f"{command}\n" for command in commands).encode())
        return link

    def client(self, node, name="any"):
        return self.dial(self.listener(node), f"echo {name}")

    def peer(self, caller, node, name="any", how="via", timeout_s=WAIT_S):
        link = self.dial(self.inner(caller), f"{how} {self.listener(node)}", f"echo {name}")
        link.settimeout(timeout_s)
        return link

    def knock(self, caller, node):
        return self.dial(self.inner(caller), f"knock {self.listener(node)}")

    def got(self, node, name):
        path = self.cluster.spec.node_dir(node) / "files" / name
        return path.read_bytes() if path.exists() else None

    def begin(self, action, nodes, **options):
        self.cluster.act(action, nodes, **LONG | options)

    def fault(self):
        self.cluster.frame()
        return [one for one in self.cluster.faults() if one.action not in ("kill", "pause")][-1]

    def await_strikes(self, least):
        until(lambda: self.fault().strikes >= least)

    def heal(self):
        self.cluster.act("heal", "all")

    def host(self, node):
        return psutil.Process(self.cluster.frame().node(node).process.pid)


@pytest.fixture
def recipe(home):
    path = home / "board.toml"
    path.write_text(f'ports = ["data", "unused"]\n[[run]]\ncommand = {json.dumps(COMMAND)}\n')
    return path


@pytest.fixture
def board(home, recipe):
    spec = ClusterSpec("board", home / "data", 3)
    with (
        LocalCluster.launch(spec, NodeProgram.of_server(recipe)) as cluster,
        contextlib.ExitStack() as stack,
    ):
        cluster.wait_ready(WAIT_S)
        yield Board(cluster, stack)
    for log in spec.data_dir.rglob("*.log"):
        assert "Traceback" not in log.read_text()
    assert not cluster.run_dir.exists()


def read(link, size=-1):
    with link.makefile("rb") as file:
        return file.read(size)


def warm(link):
    link.sendall(b"!")
    assert link.recv(1) == b"!"
    return link


def is_silent(link):
    link.setblocking(False)
    try:
        link.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return True
    finally:
        link.settimeout(WAIT_S)
    return False


def send_and_end(link, content):
    link.sendall(content)
    link.shutdown(socket.SHUT_WR)


def test_each_shape_holds_exactly_its_links_and_spares_clients(board):
    links = {pair: warm(board.peer(*pair)) for pair in permutations((1, 2, 3), 2)}
    shapes = [
        ("net-isolate", {}, [{1, 2}, {1, 3}]),
        ("net-partition", {"peer": "n2"}, [{1, 2}, {1, 3}, {2, 3}]),
        ("net-bridge", {}, [{2, 3}]),
        ("net-cut", {"peer": "n3"}, [{1, 3}]),
        ("net-jam", {"peer": "n2"}, [{1, 2}]),
        ("net-swizzle", {}, [{1, 2}, {1, 3}]),
    ]
    for action, options, cut in shapes:
        board.begin(action, "n1", **options)
        held = [link for pair, link in links.items() if set(pair) in cut]
        for link in held:
            link.sendall(b"?")
        board.await_strikes(len(held))
        for link in {*links.values(), board.client(1), board.peer(1, 1)} - {*held}:
            warm(link)
        assert all(map(is_silent, held)), action
        board.heal()
        assert {link.recv(1) for link in held} == {b"?"}
        assert board.fault().proof == f"TCP reads and connections hit: {len(held)}"


def test_a_one_way_cut_holds_one_direction_of_old_connections_and_all_of_new_ones(board):
    outgoing, incoming = warm(board.peer(1, 2, "out")), warm(board.peer(2, 1, "in"))
    board.begin("net-mute", "n1")
    links = outgoing, incoming, board.peer(1, 2, "new", "daemon"), board.peer(2, 1, "new")
    for link in links:
        link.sendall(b"?")
    until(lambda: board.got(1, "in") == b"!?")
    board.await_strikes(4)
    assert (board.got(2, "out"), board.got(1, "new"), board.got(2, "new")) == (b"!", None, None)
    assert all(map(is_silent, links))
    board.heal()
    assert {link.recv(1) for link in links} == {b"?"}


@pytest.mark.linux
def test_a_connect_hangs_across_a_cut_and_succeeds_for_all_others(board):
    board.begin("net-cut", "n1", peer="n2")
    held = board.knock(1, 2)
    board.await_strikes(1)
    for _ in range(20):
        assert [read(board.knock(caller, 2)) for caller in (2, 3)] == [b"ok"] * 2
        warm(board.client(2))
    assert is_silent(held)
    board.heal()
    assert read(held) == b"ok"
    assert board.fault().proof == "TCP reads and connections hit: 1"


@pytest.mark.long(3, core=True)
def test_a_cut_is_unknown_if_a_bare_connect_has_crossed_it_to_a_frozen_node(board):
    board.cluster.node.pause("n2")
    board.begin("net-isolate", "n1")
    assert read(board.knock(1, 2)) == b"ok"
    board.cluster.node.resume("n2")
    until(lambda: "a connect to n2 succeeded during a cut" in board.fault().proof)
    assert board.fault().proof.startswith("unknown:")


@pytest.mark.linux
def test_a_cut_counts_if_a_caller_has_waited_in_vain_at_a_frozen_node(board):
    board.cluster.node.pause("n2")
    board.begin("net-isolate", "n1")
    with board.peer(1, 2, timeout_s=1) as link, pytest.raises(TimeoutError):
        link.recv(1)
    board.peer(1, 2)
    board.cluster.node.resume("n2")
    board.await_strikes(1)
    with pytest.raises(TimeoutError):  # longer than the proxy takes to judge a caller
        warm(board.peer(1, 2, timeout_s=1))
    board.heal()
    assert board.fault().proof.startswith("TCP reads")


@pytest.mark.linux
def test_the_first_call_at_a_port_that_was_just_opened_reaches_the_server(board):
    for node, ports in board.layout.items():
        server = board.dial(board.inner(node), f"once {ports['unused'].inner}")
        assert server.recv(2) == b"ok"
        board.dial(ports["unused"].outer, "state")
        assert read(server) == b"state\n"


def test_a_server_can_use_udp_on_its_ports(board):
    for number in board.layout[1]["data"]:
        with socket.socket(type=socket.SOCK_DGRAM) as gossip:
            gossip.bind(("127.0.0.1", number))


def test_a_cut_that_began_while_a_node_was_frozen_or_dead_holds_afterwards(board):
    link = warm(board.peer(2, 1, "frozen"))
    board.cluster.node.pause("n1")
    link.sendall(b"?")
    board.begin("net-isolate", "n1")
    board.cluster.node.resume("n1")
    board.await_strikes(1)
    assert board.got(1, "frozen") == b"!"
    board.cluster.node.kill("n1")
    with pytest.raises(ConnectionRefusedError):
        board.client(1)
    board.cluster.node.start("n1")
    board.cluster.wait_ready(WAIT_S)
    board.peer(2, 1, "dead")
    board.await_strikes(2)
    assert board.got(1, "dead") is None


def test_a_thawed_proxy_reads_the_rules_before_the_supervisors_message_arrives(board):
    link = warm(board.peer(2, 1, "frozen"))
    board.cluster.node.pause("n1")
    write_rules(board.cluster.run_dir, [Rule(99, "cut", 0, FOREVER, ((2, 1),))])
    link.sendall(b"?")
    board.cluster.node.resume("n1")
    until(lambda: board.cluster.frame().node(1).snapshot.strikes or not is_silent(link))
    assert board.got(1, "frozen") == b"!"


def test_streams_stay_whole_under_changing_faults_and_end_as_the_server_ends_them(board):
    sent = os.urandom(12 << 20)
    board.begin("net-flap", "n1", every_ms=20)
    board.begin("net-jitter", "all", delay_ms=5)
    board.begin("net-bandwidth", "n2", rate=50_000_000)
    board.begin("client-delay", "all", delay_ms=3)
    with ThreadPoolExecutor(6) as pool:
        links = board.peer(1, 2), board.peer(2, 1), board.client(1)
        for link in links:
            pool.submit(send_and_end, link, sent)
        assert [echo == sent for echo in pool.map(read, links)] == [True] * 3
    board.heal()
    assert all(fault.strikes for fault in board.cluster.faults())
    with pytest.raises(ConnectionResetError):
        read(board.dial(board.listener(1), "break"))
    with pytest.raises(ConnectionRefusedError):
        board.dial(board.layout[1]["unused"].outer)


def test_a_delay_counts_both_ways_and_all_connections_share_a_links_bandwidth(board):
    links = [warm(board.peer(*pair)) for pair in [(1, 2), (2, 1)] * 2]
    board.begin("net-delay", "n1", delay_ms=100)
    began = time.monotonic()
    warm(links[0])
    assert time.monotonic() - began >= 0.2
    board.heal()
    board.begin("net-bandwidth", "n1", rate=100_000)
    began = time.monotonic()
    for link in links:
        send_and_end(link, bytes(25_000))
    assert {len(read(link)) for link in links} == {25_000}
    assert time.monotonic() - began >= 0.8


def test_an_ended_jitter_holds_no_bytes_while_a_delay_goes_on(board):
    link = warm(board.peer(1, 2))
    board.begin("net-delay", "all", delay_ms=1)
    jitter = board.cluster.act("net-jitter", "all", delay_ms=60_000, seed=1, **LONG)
    link.sendall(b"?")
    board.await_strikes(1)
    board.cluster.end_fault(jitter.fault)
    link.settimeout(10)
    assert link.recv(1) == b"?"


def test_the_faults_of_clients_spare_the_peers_at_the_same_port(board):
    peer = warm(board.peer(2, 1))
    for action, options in (("client-reset", {}), ("client-cut", LONG)):
        client = warm(board.client(1))
        board.cluster.act(action, "n1", **options)
        assert board.fault().proof == "connections reset: 1"
        with pytest.raises(ConnectionResetError):
            client.recv(1)
        warm(peer)
    with pytest.raises(ConnectionError):
        warm(board.client(1, "cut"))
    assert board.got(1, "cut") is None
    board.heal()
    board.begin("client-hang", "n1")
    (client := board.client(1)).sendall(b"?")
    board.await_strikes(1)
    for link in (peer, board.peer(3, 1), board.client(2)):
        warm(link)
    assert is_silent(client)
    board.heal()
    assert client.recv(1) == b"?"


def test_memory_and_descriptors_are_bounded_during_a_cut(board):
    link, host = warm(board.peer(1, 2)), board.host(2)
    descriptors, memory = host.num_fds(), host.memory_info().rss
    board.begin("net-isolate", "n1")
    link.settimeout(1)
    with pytest.raises(TimeoutError):
        link.sendall(bytes(200 << 20))
    assert host.memory_info().rss < memory + (16 << 20)
    for action in ("net-isolate", "net-deaf"):
        assert board.got(2, "dropped") is None
        board.heal()
        board.cluster.node.pause("n2")  # a running proxy would let the first connect hang
        board.begin(action, "n1")
        read(board.dial(board.inner(1), f"drop {board.listener(2)} {6 * STRANDED_MAX}"))
        board.cluster.node.resume("n2")
        warm(board.client(2))
        until(lambda: host.num_fds() <= descriptors + 2 * STRANDED_MAX + 4)
    board.heal()
    board.stack.close()
    until(lambda: host.num_fds() < descriptors)


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        ("inner", "n1 bypasses the proxy of n2: the recipe must advertise {port.data}"),
        ("tcp", "is not among the recipe's ports"),
        ("udp", "n2 listens on UDP port"),
        pytest.param("unix", "n1 and n2 share a Unix socket", marks=pytest.mark.linux),
    ],
)
def test_a_bypass_is_shown_and_voids_the_proof_of_a_cut(board, kind, words):
    honest, address = warm(board.peer(1, 2)), board.inner(2)
    if kind != "inner":
        opened = board.dial(address, f"open {kind}")
    if kind in ("tcp", "unix"):
        address = "../../n2/files/" * (kind == "unix") + opened.recv(100).decode()
    if kind != "udp":
        warm(board.dial(board.inner(1), f"via {address}", "echo any"))
    board.begin("net-isolate", "n1")
    honest.sendall(b"?")
    until(lambda: words in board.fault().proof)
    board.heal()
    assert (board.fault().strikes, board.fault().proof[:8]) == (0, "unknown:")
    assert sum(event.kind == "bypass" for event in board.cluster.events()) == 1
    if kind == "inner":
        assert words in run_raftdeck("status").stdout


def test_what_cannot_work_from_outside_is_refused_by_name(board):
    refused = {
        **{name: {} for name in ("disk-slow", "clock-jump", "net-loss", "net-corrupt", "net-hold")},
        **{name: {} for name in ("net-duplicate", "net-replay", "net-reorder", "client-compact")},
        "client-lose-reply": {"requests": "Put"},
        "net-cut": {"messages": "Append"},
    }
    for action, options in refused.items():
        with pytest.raises(UnsupportedFaultError, match=action.replace("-", " ", 1)):
            board.cluster.act(action, "n1", **options)


def test_a_caller_that_may_have_been_a_peer_proves_no_fault_of_clients(board):
    board.begin("client-delay", "n2")
    read(board.dial(board.inner(1), f"drop {board.listener(2)} 20"))
    until(lambda: board.got(2, "dropped") == b"." * 20)
    warm(board.client(2))
    board.heal()
    board.await_strikes(1)
    assert board.fault().strikes == 1
