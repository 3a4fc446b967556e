"""Holds the emulated card against the kernel's tbf: `python -m tests.cluster.hardware.tbf [own] [etcd] [--first]`.

It moves into a network namespace of its own first. Each setting runs the same writers twice, with `--nic` and with tbf.
For tbf, our nodes talk TCP on loopback, and their client is not shaped. etcd runs on packets, with a tbf on the
interface of each node and of the clients. The kernel has no part in the distance: both runs emulate it.
With `--first`, each part runs only its first setting.

These results are from two cores with Linux 7.3 and etcd 3.6.17, with 8 s for each side:

| nodes | NIC | writers | MB/s | with tbf | median ms | with tbf |
|---|---|---|---|---|---|---|
| 3 of raftdeck | out 2 MB/s | 1 × 400 kB | 0.945 | 0.944 | 423 | 427 |
| 5 of raftdeck | out 3 MB/s | 4 × 64 kB | 0.720 | 0.690 | 355 | 363 |
| 3 of raftdeck | followers: in 1 MB/s | 4 × 64 kB | 0.961 | 0.935 | 266 | 274 |
| 3 of etcd, on packets | 0.5 MB/s | 8 × 16 kB | 0.225 | 0.231 | 570 | 555 |
| 3 of etcd, on packets | out 0.5 MB/s | 4 × 32 kB | 0.233 | 0.237 | 550 | 544 |
| 3 of etcd, on packets | 0.5 MB/s, round trip 50 ms | 16 × 16 kB | 0.225 | 0.231 | 1,139 | 1,109 |
| 3 of etcd, behind the proxy | 0.5 MB/s | 8 × 16 kB | 0.236 | 0.231 | 545 | 555 |

Under tbf, our nodes also pay for encryption, the pacer's pieces and Ethernet's headers. The comparison times whole
writes, because a rate between two statuses can exceed a link's limit when a large request is acknowledged at once.
"""

import http.client
import json
import os
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from raftdeck import ClusterSpec, LocalCluster

from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.switch.entry import CLIENTS, command_inside
from node.system.namespaces import try_network_setting
from tests.support.packets import inside

NAMESPACE = ["unshare", "--map-root-user", "--net", "--mount", "--propagation", "private"]
WARM_S, MEASURED_S, WAIT_S = 3, 8, 60
TOLERANCE = 0.10
PORT = 7000
TIMERS = {"heartbeat_ms": 100, "election_ms_min": 2_000, "election_ms_max": 3_000}


class Setting(NamedTuple):
    nodes: int
    direction: str
    rate: int
    writers: int
    value_bytes: int
    trip_ms: int = 0

    def __str__(self):
        far = f", {self.trip_ms} ms" if self.trip_ms else ""
        card = f"{self.direction} {self.rate / 1e6:g} MB/s{far}"
        return f"{self.nodes} nodes, {card}, {self.writers} x {self.value_bytes // 1000} kB"


OWN = (
    Setting(3, "out", 2_000_000, 1, 400_000),
    Setting(5, "out", 3_000_000, 4, 64_000),
    Setting(3, "in", 1_000_000, 4, 64_000),
)
ETCD = (
    Setting(3, "both", 500_000, 8, 16_000),
    Setting(3, "out", 500_000, 4, 32_000),
    Setting(3, "both", 500_000, 16, 16_000, 50),
)


def measure(puts, value_bytes):
    """Return MB/s and the median ms. Each writer counts whole writes and their own time, so no edge adds to the rate."""
    begin = time.monotonic() + WARM_S

    def write(put):
        took = []
        while (sent := time.monotonic()) < begin + MEASURED_S:
            put(os.urandom(value_bytes))
            if sent >= begin:
                took.append(time.monotonic() - sent)
        return took

    with ThreadPoolExecutor(len(puts)) as pool:
        times = list(pool.map(write, puts))
    rate = sum(value_bytes / statistics.mean(took) for took in times)
    return rate / 1e6, 1000 * statistics.median(x for took in times for x in took)


def tc(words, wrap=list):
    subprocess.run(wrap(["tc", *words.split()]), check=True)


def tbf(rate):
    return f"tbf rate {8 * rate}bit burst {max(3_200, rate // 200)} limit 4mb"


def shape_loopback(setting, followers):
    """htb only sorts the packets: into one tbf for the leader's uplink, or one for each follower's downlink."""
    tc("qdisc add dev lo root handle 1: htb")
    queues = {node: node if setting.direction == "in" else 1 for node in followers}
    for queue in set(queues.values()):
        tc(
            f"class add dev lo parent 1: classid 1:{queue} htb rate 10gbit burst 1mb cburst 1mb quantum 1514"
        )
        tc(f"qdisc add dev lo parent 1:{queue} {tbf(setting.rate)}")
    for node, queue in queues.items():
        match = f"match ip dst 127.0.0.{node} match ip dport {PORT} 0xfffc"
        tc(f"filter add dev lo parent 1: protocol ip u32 {match} flowid 1:{queue}")


def run_own(home, setting, *, by_kernel):
    data = Path(tempfile.mkdtemp(dir=home))
    spec = ClusterSpec("own", data, setting.nodes, tcp_port=PORT if by_kernel else 0, **TIMERS)
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, data)
        cluster = stack.enter_context(LocalCluster.launch(spec))
        leader = cluster.wait_for("healthy=all,caughtup=all", WAIT_S).leader()
        if by_kernel:
            shape_loopback(setting, set(spec.node_ids) - {leader})
            stack.callback(tc, "qdisc del dev lo root")
        elif setting.direction == "in":
            cluster.tune(nic=f"in:{setting.rate}B/s;n{leader}=none")
        else:
            cluster.tune(nic=f"out:{setting.rate}B/s")
        clients = [stack.enter_context(cluster.client()) for _ in range(setting.writers)]
        return measure(
            [partial(x.put, b"key", timeout=WAIT_S) for x in clients], setting.value_bytes
        )


@contextmanager
def etcd(home, network):
    spec = ClusterSpec("real", home / network, 3, etcd_port=0)
    with LocalCluster.launch(spec, NodeProgram.of_server("etcd", network=network)) as cluster:
        cluster.wait_ready(WAIT_S)
        yield cluster


def put_to_etcd(link, value):
    body = {"key": "a2V5", "value": b64encode(value).decode()}
    link.request("POST", "/v3/kv/put", json.dumps(body).encode())
    response = link.getresponse()
    answer = response.read()
    assert response.status == 200, answer


def run_etcd(cluster, setting, *, by_kernel):
    has_switch, is_both = cluster.spec.kind.has_switch, setting.direction == "both"
    cluster.tune(nic="none", regions="none", round_trips="none")
    leader = cluster.wait_for("caughtup=all", WAIT_S).leader()
    if setting.trip_ms:
        cluster.tune(regions="far", round_trips=f"far:far={setting.trip_ms}ms")
    with inside(cluster) as net, ExitStack() as stack:
        if by_kernel:
            for node in [*cluster.spec.node_ids, *([CLIENTS] if is_both else [])]:
                wrap = partial(command_inside, cluster.run_dir, node)
                tc(f"qdisc add dev eth0 root {tbf(setting.rate)}", wrap)
                stack.callback(tc, "qdisc del dev eth0 root", wrap)
        else:
            cluster.tune(nic=f"{'' if is_both else 'out:'}{setting.rate}B/s")
        address = cluster.server_endpoints(inside=has_switch)[leader]
        links = [
            http.client.HTTPConnection(address, timeout=WAIT_S) for _ in range(setting.writers)
        ]
        for link in links:
            stack.callback(link.close)
            if has_switch:
                link.sock = net.socket(CLIENTS)
                link.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                link.sock.connect((link.host, link.port))
        return measure([partial(put_to_etcd, link) for link in links], setting.value_bytes)


def own_rows(home, count):
    for setting in OWN[:count]:
        yield f"own, {setting}", *(run_own(home, setting, by_kernel=x) for x in (False, True))


def etcd_rows(home, count):
    kernel = {}
    with etcd(home, "packets") as cluster:
        for setting in ETCD[:count]:
            kernel[setting] = run_etcd(cluster, setting, by_kernel=True)
            yield (
                f"etcd on packets, {setting}",
                run_etcd(cluster, setting, by_kernel=False),
                kernel[setting],
            )
    with etcd(home, "proxy") as cluster:
        yield (
            f"etcd by proxy, {ETCD[0]}",
            run_etcd(cluster, ETCD[0], by_kernel=False),
            kernel[ETCD[0]],
        )


def compare(words):
    """Print the table. Return whether all figures agree."""
    subprocess.run(["ip", "link", "set", "lo", "up", "mtu", "1500"], check=True)
    try_network_setting(
        "ipv4/tcp_congestion_control", "reno"
    )  # BBR pauses to measure the round trip
    print(f"{'':60}   MB/s    tbf  ratio     ms    tbf  ratio")
    ratios, count = [], 1 if "--first" in words else None
    with tempfile.TemporaryDirectory() as home, ExitStack() as stack:
        subprocess.run(
            ["mount", "-t", "tmpfs", "-o", "mode=700", "none", home], check=True
        )  # syncs cost nothing
        stack.callback(subprocess.run, ["umount", "--lazy", home], check=True)
        os.environ["XDG_RUNTIME_DIR"] = home
        for part in [word for word in words if word != "--first"] or ["own", "etcd"]:
            for name, ours, kernel in {"own": own_rows, "etcd": etcd_rows}[part](Path(home), count):
                ratios += [ours[0] / kernel[0], ours[1] / kernel[1]]
                rates = f"{ours[0]:6.3f} {kernel[0]:6.3f} {ratios[-2]:6.2f}"
                print(
                    f"{name:60} {rates} {ours[1]:6.0f} {kernel[1]:6.0f} {ratios[-1]:6.2f}",
                    flush=True,
                )
    return all(abs(ratio - 1) <= TOLERANCE for ratio in ratios)


if __name__ == "__main__":
    code = f"import sys, {__spec__.name} as x; sys.exit(not x.compare(sys.argv[1:]))"
    os.execvp(NAMESPACE[0], [*NAMESPACE, sys.executable, "-c", code, *sys.argv[1:]])
