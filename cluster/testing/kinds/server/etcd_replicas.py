"""Compares the members of a real etcd, while clients may still write and leases may still expire.

A linearizable read waits until its member has caught up. So in a series of such reads, the revision never falls,
whichever members answer. The keys and hashes are then compared at one fixed revision, which no later write changes.
"""

import contextlib
import zlib
from base64 import b64decode
from collections.abc import Callable, Hashable, Mapping
from itertools import combinations, pairwise
from typing import Any, Final, NamedTuple, override

from cluster.client.types import ClientError
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.replicas import NAME, Replica, check_replicas, diverged, not_compared

KEYS_MAX: Final = 20_000
VALUES_BYTES_MAX: Final = 16 << 20
"""Of a larger database, only the hash covers the values and leases. etcd 3.7 omits the lease with `keys_only`."""
_ZERO: Final = "AA=="

Member = Callable[[str, dict[str, Any]], dict[str, Any]]
"""Sends a request to the JSON gateway of one member. Raises `ClientError`."""


class _Hash(NamedTuple):
    """Hashes are comparable only with the same `basis`: the version of etcd, and the compacted revision."""

    basis: tuple[str, str]
    value: int


class _Stored(NamedTuple):
    """All fields of etcd's `KeyValue` except the key, with a checksum for the value."""

    created: str
    modified: str
    version: str
    crc: int
    lease: int

    @override
    def __repr__(self) -> str:
        lease = f", lease {self.lease:x}" if self.lease else ""
        return f"(revisions {self.created} to {self.modified}, version {self.version}, CRC {self.crc}{lease})"


def compare_members(members: Mapping[str, Member]) -> Finding:
    """Return the finding for members by their names. A compaction can take the chosen revision, so it tries twice."""
    for _ in range(2):
        with contextlib.suppress(ClientError, KeyError, ValueError):
            return _compare(members)
    return not_compared("a member does not answer, or demands a login")


def _compare(members: Mapping[str, Member]) -> Finding:
    headers = [(x, members[x]("kv/range", {"key": _ZERO})["header"]) for x in [*members, *members]]
    clusters = {header.get("cluster_id") for _, header in headers}
    if len(clusters) > 1 or None in clusters:
        return not_compared("the members do not report one cluster ID")
    revisions = [(name, int(header["revision"])) for name, header in headers]
    lowest = min(revision for _, revision in revisions)
    statuses = {name: ask("maintenance/status", {}) for name, ask in members.items()}
    is_large = any(int(x.get("dbSize", 0)) > VALUES_BYTES_MAX for x in statuses.values())
    query = {"key": _ZERO, "range_end": _ZERO, "limit": KEYS_MAX, "keys_only": is_large}

    def differences(revision: int) -> list[str]:
        answers = {x: ask("kv/range", query | {"revision": revision}) for x, ask in members.items()}
        items = {x: _items(answers[x], keys_only=is_large) for x in members}
        return check_replicas([Replica(x, lowest, items[x]) for x in members]).lines

    for (one, before), (two, after) in pairwise(revisions):
        if after < before:
            lines: list[str] = []
            for revision in (lowest, 0):  # 0: each member's newest
                with contextlib.suppress(ClientError):
                    lines = lines or differences(revision)
            return diverged(f"{one} had revision {before}, and then {two} had only {after}", lines)
    in_vain: set[str] = set()
    hashes = {
        x: found for x in members if (found := _hash(members[x], statuses[x], lowest, in_vain))
    }
    is_proved = len(hashes) == len(members) and len(set(hashes.values())) == 1
    if not is_proved and (lines := differences(lowest)):
        return diverged(f"their keys differ at revision {lowest}", lines)
    for (one, left), (two, right) in combinations(hashes.items(), 2):
        if left.basis == right.basis and left.value != right.value:
            lines = [f"{name}: {found.value}" for name, found in hashes.items()]
            return diverged(
                f"the histories of {one} and {two} up to revision {lowest} have different hashes",
                lines,
            )
    reason = f"{len(members)} replicas have equal {'hashes' if is_proved else 'keys'} at revision {lowest}"
    note = f"not checked: the hashes of the members; up to {KEYS_MAX:,} keys were compared instead"
    if is_large:
        note += ", without their values and leases"
    return Finding(NAME, Verdict.PASS, reason, notes=[] if is_proved else [note])


def _hash(ask: Member, status: Mapping[str, Any], revision: int, in_vain: set[str]) -> _Hash | None:
    """Some versions have HashKV under the second path. Up to 3.5.9, that path only hashes the whole file.

    Such a hash differs between correct members. Its answer has no `compact_revision`. It is slow, so that version
    is added to `in_vain`, and not asked again.
    """
    if status.get("version") not in in_vain:
        for path in ("maintenance/hashkv", "maintenance/hash"):
            with contextlib.suppress(ClientError, KeyError):
                answer = ask(path, {"revision": revision})
                if "compact_revision" not in answer:
                    in_vain.add(status["version"])
                return _Hash((status["version"], answer["compact_revision"]), answer["hash"])
    return None


def _items(answer: Mapping[str, Any], *, keys_only: bool) -> dict[Hashable, Hashable]:
    return {
        b64decode(x["key"]): _Stored(
            x["create_revision"],
            x["mod_revision"],
            x["version"],
            zlib.crc32(b64decode(x.get("value", ""))),
            0 if keys_only else int(x.get("lease", 0)),
        )
        for x in answer.get("kvs", ())
    }
