"""Moves the leader to a given node."""


def make_leader(cluster, node):
    if f"n{cluster.frame().leader()}" != node:  # a verb without effect leaves the verdict unknown
        cluster.node.lead(node)
