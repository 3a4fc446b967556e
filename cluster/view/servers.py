"""What the frames say about real servers."""

from __future__ import annotations

from cluster.view.frames import ClusterFrame, NodeFrame


def title_of(frame: ClusterFrame) -> str:
    """Return the name of the server, with its version if that is known."""
    versions = sorted({part.server.version for part in frame.nodes if part.server} - {""})
    return " ".join([frame.server, *versions])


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
    for part in alive:
        if part.server and part.server.has_roles and part.node not in frame.following():
            if frame.leader() is None:
                return part.node, "no node reports that it leads"
            return part.node, f"{frame.names(part.node)} does not follow the leader"
    return None
