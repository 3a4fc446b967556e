"""How the nodes of a cluster are spread over hosts."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from cluster.emulator.status.frames import ClusterFrame


def crowded_hosts(frame: ClusterFrame) -> list[str]:
    """Return a warning for each host with several nodes, if the other hosts have no majority."""
    names: dict[str, list[str]] = {}
    learners = frame.learners()
    voters = [part for part in frame.nodes if part.node not in learners]
    for part in voters:
        if part.process.host:
            names.setdefault(part.process.host, []).append(frame.names(part.node))
    return [
        f"host {host} has {len(own)} of {len(voters)} voters ({', '.join(own)}), so the cluster stops if"
        f" it fails; add a host to Ray, then: raftdeck node replace {own[-1]}"
        for host, own in sorted(names.items())
        if len(own) > 1 and 2 * len(own) >= len(voters)
    ]
