"""A process that a supervisor can supervise and that is no Raft node: it elects nobody.

It keeps docs/explanation/architecture.md's promises about processes (dies with its parent, watches its lifeline,
answers `status` and `stop`, stops on SIGTERM) and invents the protocol state that a test asks for
by entry options. What it proves is about supervision only.

Entry options: `leader` (node that claims to lead), `exit_code` and `exit_node` (that node prints
and exits at once), `deaf_node` (that node never stops when asked), `noise_bytes` (printed at start).
"""

import argparse
import ctypes
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import zmq

from node.config import NodeConfig
from node.exits import StartError
from node.identity import Identity, claim_directory
from node.status.metrics import GroupSnapshot, NodeSnapshot, WalSnapshot
from node.status.wire import RowTable, encode_status
from node.transport.admin import AdminChannel

PR_SET_PDEATHSIG = 1


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--config", type=Path)
    parser.add_argument("--parent-pid", type=int)
    parser.add_argument("--lifeline-fd", type=int)
    options = parser.parse_args()
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() != options.parent_pid:
        return 1
    config = NodeConfig.load(options.config)
    entry = config.entry_options
    sys.stderr.write("x" * int(entry.get("noise_bytes", 0)))
    if entry.get("exit_node", 0) == config.node:
        sys.stderr.write("line before\nsegment 00000001.wal: bad CRC at byte 8192\n")
        return int(entry["exit_code"])
    try:
        claim_directory(config.data_dir, Identity(config.cluster_id, config.node))
    except StartError as error:
        sys.stderr.write(f"{error}\n")
        return error.exit_code
    serve(config, options.lifeline_fd)
    return 0


def serve(config: NodeConfig, lifeline: int) -> None:
    running = True
    deaf = config.entry_options.get("deaf_node", 0) == config.node

    def stop(*_):
        nonlocal running
        running = deaf

    signal.signal(signal.SIGTERM, stop)
    wake_read, wake_write = os.pipe2(os.O_NONBLOCK)
    signal.set_wakeup_fd(wake_write)
    born = time.monotonic_ns()
    leader = int(config.entry_options.get("leader", 1))
    role = "leader" if config.node == leader else "follower"
    group = GroupSnapshot(0, role, 3, leader, leader, 9, 9, 9, 9, 1)
    rows = RowTable(lambda _: None, lambda _group, _now: group)
    groups: Any = {0: None}

    def status(args, now):
        uptime = now - born
        wal = WalSnapshot(fsyncs=uptime // 10**7, entries=uptime // 10**6)
        own = NodeSnapshot(config.node, os.getpid() << 20, os.getpid(), uptime, wal=wal)
        rows.check(groups, now)
        return encode_status(own, rows, args.get("since"), now)

    with zmq.Context() as context, context.socket(zmq.ROUTER) as socket:
        socket.linger = 0
        socket.bind(config.endpoint("admin"))
        lane = AdminChannel(socket, {"status": status, "stop": lambda *_: stop()})
        poller = zmq.Poller()
        for source in (socket, lifeline, wake_read):
            poller.register(source, zmq.POLLIN)
        while running:
            left_ns = lane.next_ns - time.monotonic_ns()
            ready = dict(poller.poll(max(0, min(left_ns // 10**6 + 1, 1_000))))
            if lifeline in ready:
                os._exit(0)
            if wake_read in ready:
                os.read(wake_read, 64)
            now = time.monotonic_ns()
            lane.push(now)
            lane.handle_ready(now)


if __name__ == "__main__":
    sys.exit(main())
