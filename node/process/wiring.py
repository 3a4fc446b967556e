"""Builds the parts of a node process, and connects them."""

import contextlib
import time

from node.assembly import Ports, assemble, member_of
from node.config import NodeConfig
from node.console import say
from node.dlog.messages import refuse_read
from node.dlog.service import DlogPorts
from node.faults.rules import read_rules
from node.process.admin_verbs import AdminVerbs, NodeParts
from node.process.clock import RealClock
from node.process.drain import Handover
from node.process.lifecycle import NodeProcess
from node.process.loop import MainLoop
from node.process.ports import AdminPort, GroupsPort, PeerPort
from node.process.single_step import SingleStep
from node.process.sockets import Sockets
from node.process.start import Start
from node.process.stopping import StopState
from node.process.storage import NodeStorage, StorageChecks
from node.process.tuning import Tuner
from node.process.wrappers import wrap_groups
from node.raft.types import GroupId, NodeId
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft
from node.status.status import StatusSource
from node.storage.store import stored_groups
from node.system import cluster_time
from node.system.waiting import Wake
from node.transport.client_socket import ClientSocket
from node.transport.forwarding import ForwardingChannel
from node.transport.incarnations import new_incarnation
from node.transport.peers import PeerTransport
from node.wire.codec import Sender
from wal import checksum
from wal.common.quantities import MS

checksum.load()  # at import, so that forked nodes inherit it


def open_node(config: NodeConfig, start: Start, wake: Wake) -> NodeProcess:
    """Open the sockets and the storage, and create the groups. If a step fails, nothing stays open but the log."""
    source = _status_source(config, start)
    me = Sender(config.cluster_id_bytes, NodeId(config.node), new_incarnation(time.time_ns()))
    # Use the cluster's common time for the timestamps that this process writes.
    cluster_time.follow(config.run_dir)
    stop = StopState(wake)
    with contextlib.ExitStack() as opening:
        sockets = Sockets(config, wake, start.lifeline_fd, stop)
        opening.callback(sockets.close)
        storage = NodeStorage(config, start, wake, opening)
        parts = _assemble_parts(config, start, me, sockets, storage)
        checks = StorageChecks(config, start, storage, parts.node, stop)
        # Apply the faults that are active already. So a node that restarts behind a partition stays behind it.
        parts.transport.faulty.replace(read_rules(config.run_dir))
        loop = _make_loop(parts, sockets, source, checks, stop)
        loop.admin.channel.serve_trace(parts.transport.message_trace, me.incarnation)
        return NodeProcess(start, parts, storage, loop, opening.pop_all())


def _assemble_parts(
    config: NodeConfig, start: Start, me: Sender, sockets: Sockets, storage: NodeStorage
) -> NodeParts:
    """Create the peer and client channels, the Raft groups, and the other objects that admin commands act on."""

    # The groups and the client channel need each other. So the channel gets two functions that use `node`, which is
    # created below. Nothing calls them before the main loop runs.
    def group_of(number: GroupId) -> GroupRuntime | None:
        return node.groups.get(number)

    def stay_awake() -> None:
        node.is_in_use = True

    clock = RealClock()
    transport = PeerTransport(sockets.peers, me)
    client_socket = ClientSocket(sockets.routers["client"], sockets.waiter.marker("client"))
    client_socket.unsent.refuse_log_read = refuse_read
    clients = ForwardingChannel(client_socket, me, transport, group_of, on_relay=stay_awake)
    ports = _runtime_ports(me, clock, transport, clients, storage)
    member = member_of(config, me.incarnation)
    node: MultiRaft = assemble(member, stored_groups(start.recovered), ports)
    # The log, the transport and the groups share one tracer, which times a sample of the writes at each stage.
    node.meter.clock = time.monotonic_ns
    storage.store.tracer = node.meter.tracer
    transport.tracer = node.meter.tracer
    # The pacer of narrow links needs the main loop's lag, to tell a busy machine from a full link.
    transport.paced.lag_ns = lambda: node.detector.stalls.lag_p99_ns
    # With this function, the tuner sets the delay of all messages in a slow tempo.
    delay = transport.faulty.slow_down
    return NodeParts(
        node=node,
        clock=clock,
        store=storage.store,
        transport=transport,
        clients=clients,
        disk=start.disk,
        single_step=SingleStep(node, transport.faulty, clock),
        tuner=Tuner(
            config, node, start.log, storage.dlog, start.disk, delay=delay, nic=transport.nic
        ),
    )


def _runtime_ports(
    me: Sender,
    clock: RealClock,
    transport: PeerTransport,
    clients: ForwardingChannel,
    storage: NodeStorage,
) -> Ports:
    """Return the interfaces through which the Raft groups reach the clock, the network, the disk and the clients."""

    def wall_ms() -> int:
        skew_ns = transport.faulty.rules.offset_ns  # a clock fault moves the wall clock too
        return (time.time_ns() + skew_ns) // MS

    dlog = DlogPorts(storage.dlog.storage, wall_ms, me.incarnation, storage.dlog.has_records)
    return Ports(
        clock,
        transport,
        storage.store,
        clients,
        storage.snapshots,
        storage.engines,
        dlog,
        say,
        is_crossing=transport.is_crossing,
        unsent=transport.unsent,
        trace=transport.message_trace,
    )


def _make_loop(
    parts: NodeParts, sockets: Sockets, source: StatusSource, checks: StorageChecks, stop: StopState
) -> MainLoop:
    """Create the main loop and its ports: its interfaces to the peers, the clients, the supervisor and the groups."""
    node = parts.node
    transport = parts.transport
    assert source.catch_up is not None, "a process measures its catch-up"
    groups = GroupsPort(node, parts.clock, parts.store, source.catch_up)

    def follow_emulation() -> None:
        """Install the wrappers that emulate the current faults, delays and NIC, and remove the others."""
        transport.follow_emulation()
        parts.clients.follow_nic(transport.nic)
        loop.groups = wrap_groups(groups, node, parts.clock, transport.faulty, parts.single_step)

    verbs = AdminVerbs(sockets.routers["admin"], parts, source, stop.request, follow_emulation)
    loop = MainLoop(
        sockets=sockets,
        peers=PeerPort(transport, sockets.waiter, node, parts.clients, parts.clock),
        clients=parts.clients,
        admin=AdminPort(
            verbs.channel, sockets.waiter.marker("admin"), node, transport.message_trace
        ),
        groups=groups,
        node=node,
        store=parts.store,
        checks=checks,
        stop=stop,
        handover=Handover(node, parts.clock, transport.faulty.rules, parts.tuner),
    )
    follow_emulation()
    return loop


def _status_source(config: NodeConfig, start: Start) -> StatusSource:
    """Return the facts for the status, as they are at the start."""
    return StatusSource(
        config=config,
        start_count=start.start_count,
        uptime_ns=0,
        recovered=start.recovered,
        recovery_ns=start.recovery_ns,
        started_ns=time.monotonic_ns(),
        disk=start.disk.state(),
        hits={},
        clock_offset_ns=0,
        catch_up=start.catch_up,
    )
