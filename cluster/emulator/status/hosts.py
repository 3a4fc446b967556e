"""How the nodes of a cluster are spread over hosts."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from cluster.emulator.status.frames import ClusterFrame


def crowded_hosts(frame: ClusterFrame) -> list[str]:
    """Return a warning for each host with several voters whose failure would leave the cluster without a majority."""
    learners = frame.learners()
    voters = [node_frame for node_frame in frame.nodes if node_frame.node not in learners]
    names_by_host: dict[str, list[str]] = {}
    for voter in voters:
        if voter.process.host:
            names_by_host.setdefault(voter.process.host, []).append(frame.names(voter.node))
    return [
        f"host {host} has {len(names)} of {len(voters)} voters ({', '.join(names)}), so the cluster stops if"
        f" it fails; add a host to Ray, then: raftdeck node replace {names[-1]}"
        for host, names in sorted(names_by_host.items())
        if len(names) > 1 and 2 * len(names) >= len(voters)
    ]
