"""Reads the status of a real etcd: its place in Raft from `Status`, and the counters of its log from its metrics.

`Status` is silent on a member that has started without a quorum, and needs a user once authentication is on. The
metrics then still tell the role and the indexes, but not the term.
"""

import http.client
import json
import re
from dataclasses import replace
from typing import Any, Final

from cluster.emulator.kind.names import kind_of
from cluster.kinds.server.host.probes import TIMEOUT_S, fetch
from cluster.kinds.server.layout import Layout, host_of
from node.config import NodeConfig
from node.status.metrics import GroupSnapshot, NodeSnapshot, WalSnapshot
from node.status.server import ServerSnapshot
from wal.common.quantities import MS

METRICS_NS: Final = 450 * MS
"""The metrics cost etcd ten times as much as `Status`, so they are read only with every fifth one."""
_SAMPLE: Final = re.compile(r"\netcd_((?:server|disk_wal)_\w+) (\S+)")
_VERSION: Final = re.compile(r'server_version="([^"]*)"')


class Reader:
    """See `host.Reader`."""

    interval_s = 0.1

    def __init__(self, config: NodeConfig, layout: Layout) -> None:
        own, has_switch = layout[config.node], kind_of(config).has_switch
        client = next(iter(own.values()))
        self._client, self._metrics, self._peer = (
            http.client.HTTPConnection(
                host_of(config.node, has_switch=has_switch), pair.inner, TIMEOUT_S
            )
            for pair in (client, own.get("metrics", client), own["peer"])
        )
        self._node = config.node
        # Inner ports too: a recipe that advertises them should get as far as the report of the bypass.
        self._by_port = {str(port): node for node, x in layout.items() for port in x["peer"]}
        self._by_host = {host_of(node, has_switch=True): node for node in layout if has_switch}
        self._by_id: dict[int, int] = {0: 0}
        self._samples: dict[str, float] = {}
        self._first: dict[str, float] = {}
        self._server = ServerSnapshot()
        self._has_served = False

    def read(self, base: NodeSnapshot) -> NodeSnapshot:
        """Return the status of this moment, with counters that are at most half a second old."""
        if not self._has_served or base.uptime_ns >= self._server.counted_ns + METRICS_NS:
            self._read_metrics(base.uptime_ns)
        group, known = self._group_of_metrics(), ["commit", "applied"] if self._first else []
        problem, is_ready = "it has found no leader since its start", False
        if self._has_served or self._samples.get("server_has_leader"):
            try:
                status = json.loads(fetch(self._client, "/v3/maintenance/status", b"{}"))
                group, problem = self._with_status(group, status), _alarms(status)
                known, is_ready = ["commit", "applied", "term", "leader"], not problem
            except ValueError as refusal:
                problem = (
                    self._own_verdict() if "user name is empty" in str(refusal) else str(refusal)
                )
                is_ready, problem = not problem, problem or "reading its term needs authentication"
            self._has_served = True
        known += ["wal"] if self._first else []
        server = replace(self._server, ready=is_ready, known=(*known,), problem=problem)
        return replace(base, groups=(group,), wal=self._wal(), server=server)

    def _read_metrics(self, uptime_ns: int) -> None:
        text = fetch(self._metrics, "/metrics")
        self._samples = {name: float(value) for name, value in _SAMPLE.findall(text)}
        if not self._first and self._samples.get("server_proposals_committed_total"):
            self._first = self._samples
        version = found[1] if (found := _VERSION.search(text)) else ""
        self._server = ServerSnapshot(version=version, counted_ns=uptime_ns)

    def _group_of_metrics(self) -> GroupSnapshot:
        leads, commit, applied = (
            int(self._samples.get(f"server_{name}", 0))
            for name in ("is_leader", "proposals_committed_total", "proposals_applied_total")
        )
        return GroupSnapshot(
            0,
            "leader" if leads else "follower",
            term=0,
            vote=0,
            leader=self._node if leads else 0,
            last=commit,
            commit=commit,
            applied=applied,
            durable=commit,
            elections=0,
        )

    def _own_verdict(self) -> str:
        """Return what etcd's check of its health finds, which needs no user and no leader."""
        try:
            fetch(self._metrics, "/health?serializable=true")
        except ValueError as error:
            return str(error)
        return ""

    def _with_status(self, group: GroupSnapshot, status: dict[str, Any]) -> GroupSnapshot:
        leader, commit = (
            self._node_of(int(status.get("leader", 0))),
            int(status.get("raftIndex", 0)),
        )
        return replace(
            group,
            role="leader" if leader == self._node else "follower",
            term=int(status.get("raftTerm", 0)),
            leader=leader,
            last=commit,
            commit=commit,
            applied=min(commit, int(status.get("raftAppliedIndex", 0))),
            durable=commit,
        )

    def _node_of(self, member: int) -> int:
        if member not in self._by_id:
            for one in json.loads(fetch(self._peer, "/members")):
                host, _, port = one["peerURLs"][0].rpartition("/")[2].rpartition(":")
                by_port = 0 if self._by_host else self._by_port.get(port, 0)
                self._by_id[one["id"]] = self._by_host.get(host, by_port)
            self._peer.close()
        return self._by_id.get(member, 0)

    def _wal(self) -> WalSnapshot:
        """Etcd does not count the entries that it writes, so these are the committed ones."""

        def grown(name: str) -> float:
            return self._samples.get(name, 0) - self._first[name] if name in self._first else 0

        return WalSnapshot(
            fsyncs=int(grown("disk_wal_fsync_duration_seconds_count")),
            entries=int(grown("server_proposals_committed_total")),
            bytes_written=int(grown("disk_wal_write_bytes_total")),
            fsync_ns=int(grown("disk_wal_fsync_duration_seconds_sum") * 1e9),
        )


def _alarms(status: dict[str, Any]) -> str:
    """Return the errors that etcd reports, such as a full quota. The frames show a missing leader themselves."""
    errors = [" ".join(x.split()) for x in status.get("errors", ()) if "no leader" not in x]
    return f"etcd reports {', '.join(errors)}" if errors else ""
