"""What the frames say about real servers: third-party systems, such as etcd, that run as the nodes of a cluster.

A *recipe* describes how to run such a server. A server reports only some metrics, and lists them in `known`.
A *part* is a set of nodes that run the same server, such as an application or its etcd.
"""

from collections.abc import Collection
from typing import Any, Final

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.parts import claims, leadership, missing_leaders, part_of, rivals
from node.hardware.notation import SETTINGS
from node.status.server import WAL_FIELDS

_OF_HOSTS: Final = (
    "node",
    "incarnation",
    "pid",
    "uptime_ns",
    "groups",
    "wal",
    "strikes",
    "server",
    "disk",
    "hardware",
)
_RATES: Final = "fsyncs_per_s", "entries_per_fsync", "wal_bytes_per_s", "applied_per_s"


def user_document(frame: ClusterFrame) -> dict[str, Any]:
    """Encode a frame for a user's JSON.

    For real servers, every field that they do not report becomes null, so that a default is not
    taken for a measurement.
    """
    document = frame.encode()
    if not frame.kind.is_polled:  # not a real server
        return document
    # Keep only the knobs that apply to a real server.
    _null_all_but(
        document["knobs"] or {},
        (
            "load",
            "rate",
            "arrivals",
            "writers",
            "value_bytes",
            "nodes",
            "sync_ms",
            "power_loss",
            "hardware",
            *SETTINGS,
        ),
    )
    for node in document["nodes"]:
        # Each group's state, with the names of the fields that the server has reported in it.
        groups = [(group, node["last_known"] or ()) for group in node["last_groups"]]
        for snapshot in filter(None, (node["snapshot"], node["last_snapshot"])):
            known = snapshot["server"]["known"] if snapshot["server"] else ()
            groups += [(group, known) for group in snapshot["groups"]]
            _null_all_but(snapshot["wal"], WAL_FIELDS if "wal" in known else ())
            _null_all_but(snapshot, _OF_HOSTS)
        for group, known in groups:
            _null_all_but(group, ("group", "role", "voters", *known))
        server = node["snapshot"] and node["snapshot"]["server"]
        has_wal = server and "wal" in server["known"]
        _null_all_but(
            node["rates"] or {}, ("file_bytes_per_s", "disk", *(_RATES if has_wal else ()))
        )
    return document


def _null_all_but(table: dict[str, Any], names: Collection[str]) -> None:
    """Set every value of a table to None, except those of `names`."""
    table.update(dict.fromkeys(table.keys() - names))


def title_of(frame: ClusterFrame) -> str:
    """Return the name of the server, with its version if that is known."""
    if len(frame.parts) > 1:  # a version belongs to one part
        return frame.server
    versions = sorted(
        {node_frame.server.version for node_frame in frame.nodes if node_frame.server} - {""}
    )
    return " ".join([frame.server, *versions])


def has_packets(frame: ClusterFrame) -> bool:
    """Tell whether the nodes' traffic goes through the packet switch, which counts their packets."""
    return any(
        node_frame.reported and node_frame.reported.server and node_frame.reported.server.packets
        for node_frame in frame.nodes
    )


def has_traffic(frame: ClusterFrame) -> bool:
    """Tell whether there is traffic to show: the operations of a test's clients, or packet counts."""
    return frame.clients is not None or has_packets(frame)


def reports_wal(frame: ClusterFrame) -> bool:
    """Tell whether any server reports the metrics of its log."""
    servers = (node_frame.reported.server for node_frame in frame.nodes if node_frame.reported)
    return any(server and "wal" in server.known for server in servers)


def reports_roles(frame: ClusterFrame) -> bool:
    """Tell whether any server, dead or alive, has reported a role, or has a recipe that can find one."""
    return any(
        node_frame.last_group() or (node_frame.server and node_frame.server.has_roles)
        for node_frame in frame.nodes
    )


def reports_figure(frame: ClusterFrame, name: str) -> bool:
    """Tell whether any server, dead or alive, has reported a metric such as "term"."""
    return any(node_frame.figure(name) is not None for node_frame in frame.nodes)


def is_ready(node_frame: NodeFrame) -> bool:
    """Tell whether a server has passed its check of readiness."""
    return node_frame.server is not None and node_frame.server.ready


def why_not_ready(frame: ClusterFrame) -> tuple[int, str] | None:
    """Return a node for which `raftdeck up` still waits, and the reason; None if all are ready. Dead nodes do not count."""
    alive = [node_frame for node_frame in frame.nodes if node_frame.process.state.alive]
    for node_frame in alive:
        if (
            node_frame.server is None
            or not node_frame.server.ready
            or (node_frame.server.has_roles and not node_frame.group())
        ):
            problem = node_frame.server.problem if node_frame.server else "its host does not answer"
            return (
                node_frame.node,
                f"{frame.names(node_frame.node)} is not ready: {problem}".removesuffix(": "),
            )
    return next(filter(None, map(_why_not_led, frame.by_part())), None)


def _why_not_led(part_frame: ClusterFrame) -> tuple[int, str] | None:
    """Return a node to blame and the reason if one part lacks a leader, has too many, or has a node that does not follow.

    None if all is well, or if the part has no roles.
    """
    with_roles = [
        node_frame.node
        for node_frame in part_frame.nodes
        if node_frame.process.state.alive and node_frame.server and node_frame.server.has_roles
    ]
    if not with_roles:
        return None
    place = f"in {name}, " if (name := part_of(part_frame, with_roles[0])) else ""
    if not (leaders := part_frame.leaders()):
        return with_roles[0], f"{place}no node reports that it leads"
    if nodes := rivals(part_frame):
        advice = "check the recipe's list of peers, or `leaders` in its [role]"
        extra_leader = next(node for node in nodes if node != part_frame.leader())
        return extra_leader, f"{place}{claims(part_frame, nodes)}; {advice}"
    if missing_leaders(part_frame):
        non_leader = next((node for node in with_roles if node not in leaders), with_roles[0])
        return non_leader, f"{place}only {leadership(part_frame)}"
    if not_following := set(with_roles) - set(part_frame.following()):
        return min(
            not_following
        ), f"{part_frame.names(min(not_following))} does not follow the leader"
    return None
