"""What the supervisor keeps for each node: its process, and the connection to its admin channel."""

import time
from pathlib import Path
from typing import Final

import zmq

from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProcess, NodeProgram
from cluster.emulator.supervisor.children.starter import Starter
from cluster.emulator.supervisor.hosts.homes import Hosts
from cluster.emulator.supervisor.sockets import Sockets
from node.system.channels import channel_endpoint
from node.transport.admin import AdminPool

KILL_ALL_S: Final = 5.0


class NodeTable:
    """The processes and admin connections of all nodes.

    Main thread. Other parts of the supervisor read `processes`, and only this class changes it.
    """

    def __init__(
        self,
        spec: ClusterSpec,
        run_dir: Path,
        program: NodeProgram,
        starter: Starter,
        sockets: Sockets,
    ) -> None:
        self._run_dir = run_dir
        self.program = program
        self._starter = starter
        self._poller = sockets.poller
        self._hosts = Hosts(spec, run_dir) if spec.on else None
        """The remote hosts that run the nodes (`up --on`); None if they run on this machine."""
        self.processes = {node: self._new_process(spec, node) for node in spec.node_ids}
        endpoints = {node: channel_endpoint(run_dir, node, "admin") for node in spec.node_ids}
        self.pool = AdminPool(sockets.context, endpoints)
        """The connections to the nodes' admin channels."""
        for socket in self.pool.sockets():
            self._poller.register(socket, zmq.POLLIN)

    def add(self, spec: ClusterSpec, node: int) -> NodeProcess:
        """Add a node, and return its process, which is not started yet."""
        self.processes[node] = self._new_process(spec, node)
        dialer = self.pool.add(node, channel_endpoint(self._run_dir, node, "admin"))
        for socket in (dialer.socket, dialer.monitor):
            self._poller.register(socket, zmq.POLLIN)
        return self.processes[node]

    def remove(self, node: int) -> None:
        """Forget a node that has ended: close its admin connection, and remove its run files."""
        dialer = self.pool.remove(node)
        for socket in (dialer.socket, dialer.monitor):
            self._poller.unregister(socket)
        dialer.close()
        self.processes.pop(node).home.leave()

    def returned(self) -> list[int]:
        """Return the nodes whose remote host was lost, and answers again."""
        return [] if self._hosts is None else list(self._hosts.returned())

    def kill_all(self) -> None:
        """Kill the nodes that still run, and release their hosts."""
        processes = self.processes.values()
        for process in processes:
            process.kill()
        deadline = time.monotonic() + KILL_ALL_S
        while any(process.alive for process in processes) and time.monotonic() < deadline:
            time.sleep(0.005)
            for process in processes:
                process.reap()
        if self._hosts is not None:
            self._hosts.close()

    def _new_process(self, spec: ClusterSpec, node: int) -> NodeProcess:
        """Return a node's process, not yet started. Its *home* runs it, on a remote host or on this machine."""
        if self._hosts is not None:
            return NodeProcess(node, self._hosts.home(spec, node))
        config = spec.node_config(node, self._run_dir)
        return NodeProcess(node, self.program.home(config, self._starter))
