"""Compares each replica with what a `DemoWriter` was told. Its puts are too many for a history.

An acknowledged put is *lost* if its key is missing or has another value on the leader or on any replica. A
key is *duplicated* if its version is not 1, because every key was put once. A key that nobody wrote is a
*phantom*. The keys that the waves overwrite are judged by their versions, which count their puts.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from cluster.client.api import Client
from cluster.common.names import NUMBERED
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.kinds.built_in.replicas import read_replica
from cluster.testing.load.demo import Acknowledged
from node.raft.types import NodeId

EXAMPLES_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class SourceAudit:
    """The data of one source, compared with what was acknowledged."""

    source: str
    keys: int
    value_bytes: int
    lost: tuple[bytes, ...]
    duplicated: tuple[bytes, ...]
    phantoms: tuple[bytes, ...]
    sha256: str
    """Digest over all keys, values, revisions and versions in key order. Equal replicas have equal
    digests."""


@dataclass(frozen=True, slots=True)
class StoreAudit:
    """All sources: the leader first, then each replica."""

    views: tuple[SourceAudit, ...]

    @property
    def lost(self) -> set[bytes]:
        """Acknowledged keys that are missing or different in any source."""
        return {key for view in self.views for key in view.lost}

    @property
    def duplicated(self) -> set[bytes]:
        """Keys that were applied more than once in any source."""
        return {key for view in self.views for key in view.duplicated}

    @property
    def phantoms(self) -> set[bytes]:
        """Keys that were never written."""
        return {key for view in self.views for key in view.phantoms}

    @property
    def replicas_equal(self) -> bool:
        """Whether all sources have exactly the same data."""
        return len({view.sha256 for view in self.views}) == 1


def verify(
    client: Client,
    nodes: tuple[int, ...],
    acknowledged: Acknowledged,
    progress: Callable[[str], None],
) -> StoreAudit:
    """Read all keys from the leader (linearizable), and the applied state of each node."""
    views = []
    for node in (None, *nodes):
        source = "leader" if node is None else NUMBERED(node)
        progress(source)
        views.append(_look(client, source, node, acknowledged))
    return StoreAudit(tuple(views))


def _look(client: Client, source: str, node: int | None, acknowledged: Acknowledged) -> SourceAudit:
    missing = dict.fromkeys([*acknowledged.digests, *acknowledged.overwrites_acked])
    damaged: list[bytes] = []
    duplicated: list[bytes] = []
    phantoms: list[bytes] = []
    whole = hashlib.sha256()
    keys = value_bytes = 0
    where = None if node is None else NodeId(node)
    for key, item in read_replica(client, where):
        keys += 1
        value_bytes += item.value_bytes
        digest = item.sha256
        revisions = f"{item.create_revision} {item.mod_revision} {item.version}\n".encode()
        whole.update(b"%d %b " % (len(key), key) + digest + revisions)
        if not 1 <= item.version <= acknowledged.overwrites_sent.get(key, 1):
            duplicated.append(key)
        if key in acknowledged.overwrites_sent:
            if item.version >= acknowledged.overwrites_acked[key]:
                missing.pop(key, None)
        elif key in missing:
            del missing[key]
            if digest != acknowledged.digests[key]:
                damaged.append(key)
        elif acknowledged.unknown.get(key) != digest:
            phantoms.append(key)
    return SourceAudit(
        source,
        keys,
        value_bytes,
        (*missing, *damaged),
        tuple(duplicated),
        tuple(phantoms),
        whole.hexdigest(),
    )


def check_audit(found: StoreAudit, acked: Acknowledged) -> list[Finding]:
    """Return the findings on the data. Programs find them by these names in `demo --json`."""
    return [
        Finding(
            "something was acknowledged",
            _held(acked.digests, Verdict.UNKNOWN),
            f"{len(acked.digests)} puts",
        ),
        Finding("nothing acknowledged is lost", _held(not found.lost), _examples(found.lost)),
        Finding(
            "nothing is applied twice", _held(not found.duplicated), _examples(found.duplicated)
        ),
        Finding(
            "nothing appears that nobody wrote",
            _held(not found.phantoms),
            _examples(found.phantoms),
        ),
        Finding(
            "all replicas hold the same", _held(found.replicas_equal), f"{len(found.views)} views"
        ),
        Finding("no put was refused", _held(not acked.refused), _examples(set(acked.refused))),
    ]


def _held(condition: object, otherwise: Verdict = Verdict.FAIL) -> Verdict:
    return Verdict.PASS if condition else otherwise


def _examples(keys: set[bytes]) -> str:
    shown = ", ".join(key.decode("utf-8", "replace") for key in sorted(keys)[:EXAMPLES_MAX])
    return f"{len(keys)}: {shown}" if keys else ""
