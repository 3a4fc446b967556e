"""Checks the logs of nodes that run on other hosts."""

from collections.abc import Collection

from cluster.common.exits import CommandError
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.hosts.connection import connected
from cluster.emulator.supervisor.hosts.keeper import hosted_dir
from cluster.emulator.supervisor.hosts.placement import Placement, on_hosts
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.fsck import check_directory


def check_logs(spec: ClusterSpec, nodes: Collection[int]) -> list[Finding]:
    """Check the log of each node on its host. Logs of different hosts are not compared."""
    hosts = Placement.read(spec.data_dir).hosts
    try:
        calls = [(hosts[node], (spec.cluster_id, node)) for node in nodes]
        with connected(spec.on) as ray:
            found = on_hosts(ray, _check_log, calls)
    except CommandError as error:
        return [Finding("reading", Verdict.UNKNOWN, str(error))]
    missing = [Finding("reading", Verdict.FAIL, "a node has no log")]
    return [finding for findings in found for finding in findings or missing]


def _check_log(cluster_id: str, node: int) -> list[Finding]:
    """Check the log of a node on this host."""
    return check_directory(hosted_dir(cluster_id) / f"n{node}")
