"""What the frames say about real servers."""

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
    """Encode a frame for a user's JSON. What a real server has not reported is null."""
    document = frame.encode()
    if not frame.kind.is_polled:
        return document
    _keep(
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
        groups = [(group, node["last_known"] or ()) for group in node["last_groups"]]
        for snapshot in filter(None, (node["snapshot"], node["last_snapshot"])):
            known = snapshot["server"]["known"] if snapshot["server"] else ()
            groups += [(group, known) for group in snapshot["groups"]]
            _keep(snapshot["wal"], WAL_FIELDS if "wal" in known else ())
            _keep(snapshot, _OF_HOSTS)
        for group, known in groups:
            _keep(group, ("group", "role", "voters", *known))
        has_wal = "wal" in ((node["snapshot"] or {}).get("server") or {}).get("known", ())
        _keep(node["rates"] or {}, ("file_bytes_per_s", "disk", *(_RATES if has_wal else ())))
    return document


def _keep(table: dict[str, Any], names: Collection[str]) -> None:
    table.update(dict.fromkeys(table.keys() - names))


def title_of(frame: ClusterFrame) -> str:
    """Return the name of the server, with its version if that is known."""
    if frame.parts[1:]:  # a version belongs to one part
        return frame.server
    versions = sorted({part.server.version for part in frame.nodes if part.server} - {""})
    return " ".join([frame.server, *versions])


def has_packets(frame: ClusterFrame) -> bool:
    """Tell whether the nodes are on the packet switch."""
    return any(x.reported and x.reported.server and x.reported.server.packets for x in frame.nodes)


def has_traffic(frame: ClusterFrame) -> bool:
    """Tell whether the operations of a test's clients or the packets are known."""
    return frame.clients is not None or has_packets(frame)


def reports_wal(frame: ClusterFrame) -> bool:
    """Tell whether any server reports the figures of its log."""
    servers = (part.reported.server for part in frame.nodes if part.reported)
    return any(server and "wal" in server.known for server in servers)


def reports_roles(frame: ClusterFrame) -> bool:
    """Tell whether any server, dead or alive, has a role or is asked for one."""
    return any(x.last_group() or (x.server and x.server.has_roles) for x in frame.nodes)


def reports_figure(frame: ClusterFrame, name: str) -> bool:
    """Tell whether any server, dead or alive, has reported a figure such as "term"."""
    return any(part.figure(name) is not None for part in frame.nodes)


def is_ready(part: NodeFrame) -> bool:
    """Tell whether a server has passed its check of readiness."""
    return part.server is not None and part.server.ready


def why_not_ready(frame: ClusterFrame) -> tuple[int, str] | None:
    """Return a node for which `up` still waits, and the reason. Dead nodes do not count."""
    alive = [part for part in frame.nodes if part.process.state.alive]
    for part in alive:
        if (
            part.server is None
            or not part.server.ready
            or (part.server.has_roles and not part.group())
        ):
            problem = part.server.problem if part.server else "its host does not answer"
            return part.node, f"{frame.names(part.node)} is not ready: {problem}".removesuffix(": ")
    return next(filter(None, map(_why_not_led, frame.by_part())), None)


def _why_not_led(own: ClusterFrame) -> tuple[int, str] | None:
    """Return a node and the reason if the leaders of one part are not settled."""
    waiting = [
        x.node for x in own.nodes if x.process.state.alive and x.server and x.server.has_roles
    ]
    if not waiting:
        return None
    place = f"in {name}, " if (name := part_of(own, waiting[0])) else ""
    if not (leaders := own.leaders()):
        return waiting[0], f"{place}no node reports that it leads"
    if nodes := rivals(own):
        advice = "check the recipe's list of peers, or `leaders` in its [role]"
        ousted = next(node for node in nodes if node != own.leader())
        return ousted, f"{place}{claims(own, nodes)}; {advice}"
    if missing_leaders(own):
        late = next((node for node in waiting if node not in leaders), waiting[0])
        return late, f"{place}only {leadership(own)}"
    if strays := set(waiting) - set(own.following()):
        return min(strays), f"{own.names(min(strays))} does not follow the leader"
    return None
