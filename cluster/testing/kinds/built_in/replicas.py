"""Reads the keys of each replica back, for `cluster.testing.check.replicas` and for `audit`."""

import hashlib
from collections.abc import Iterator
from typing import Final, NamedTuple, override

from cluster.client.api import Client
from cluster.client.types import Range, ReadMode, prefix_end
from cluster.emulator.load.audit import PREFIX
from node.raft.types import NodeId

READ_TIMEOUT_S: Final = 60.0


class Stored(NamedTuple):
    """One key of a replica."""

    create_revision: int
    mod_revision: int
    version: int
    value_bytes: int
    sha256: bytes

    @override
    def __repr__(self) -> str:
        return f"(revisions {self.create_revision} to {self.mod_revision}, version {self.version}, value {self.sha256[:4].hex()})"


def read_replica(
    client: Client, node: NodeId | None, prefix: bytes = b"", mode: ReadMode | None = None
) -> Iterator[tuple[bytes, Stored]]:
    """Yield the keys of a node, or with None of the leader, in order. Raises `ClientError`.

    The keys of the cluster's own load are left out. It may still write, and it checks them itself.
    """
    for item in client.scan(
        Range(prefix, prefix_end(prefix)), READ_TIMEOUT_S, mode=mode, node=node
    ):
        if item.key.startswith(PREFIX):
            continue
        digest = hashlib.sha256(item.value).digest()
        yield (
            item.key,
            Stored(item.create_revision, item.mod_revision, item.version, len(item.value), digest),
        )
