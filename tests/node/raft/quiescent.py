"""A cluster of cores that has become quiescent."""

from tests.node.raft.kit import MS, Cluster


def make_quiescent_cluster(voters: int = 3) -> Cluster:
    cluster = Cluster(voters, quiescence=True)
    cluster.elect(1)
    cluster.run(600 * MS)
    assert all_quiescent(cluster)
    return cluster


def all_quiescent(cluster: Cluster) -> bool:
    return all(core.quiescent for _, core in cluster.cores())
