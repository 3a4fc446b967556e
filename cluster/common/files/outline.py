"""The few settings of a running cluster that a short command needs.

Importing and checking a whole `cluster.emulator.spec.ClusterSpec` would take a quarter of `raftdeck kv put`.
"""

import msgspec

from cluster.common.files.endpoints import SERVICES, Service


class Outline(msgspec.Struct, frozen=True):
    """Some fields of `ClusterSpec`, decoded from the same JSON and with the same defaults."""

    cluster_id: str
    groups: int = 1
    slow: bool = False
    etcd: bool = False
    kafka: bool = False
    realistic: bool = True
    failover_ms: int = 0
    registry: bool = False
    flight: bool = False
    guests: bool = False
    server: str = ""
    kind_name: str = ""

    @property
    def has_default_kind(self) -> bool:
        """Whether the settings name no kind of node, so that raftdeck's own nodes run."""
        return not (self.guests or self.server or self.kind_name)

    @property
    def has_gateway(self) -> bool:
        """Whether raftdeck's own nodes serve the API of etcd or Kafka."""
        return self.has_default_kind and (self.etcd or self.kafka)

    @property
    def services(self) -> list[Service]:
        """See `ClusterSpec.services`."""
        return [name for name in SERVICES if getattr(self, name)]
