"""A fault between clients and gateways, as the supervisor sends it to the gateways, and the count of its strikes.

Theory of operation. Each gateway is a process, but "the next request" means one request on all gateways together. So
a fault has one *tally*: a file to which a gateway appends its node's number for each strike. The kernel orders the appends,
and the offset tells the gateway whether its strike is still within the limit. Nobody holds a lock, so a frozen
gateway delays no other. The size of the file is the proof of the fault, even after the gateway was killed.
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from cluster.common.files.copies import Incarnation

_RULES_FILE: Final = "client-rules.json"
MARKER_KEY: Final = b"\0raftdeck/compact"
"""Written and deleted before a compaction, because a watch must miss a revision to be compacted."""
OVERTAKEN: Final = 1
HELD_ONE_ENDED: Final = 2
"""Marks of `Tally.of_others`: a write like the held one has succeeded, and the held request itself has ended."""
REBALANCING: Final = 3
REBALANCED: Final = 4
"""Marks of `Tally.of_others`: an eviction has begun a rebalance, and a member has got its assignment."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientRule:
    """What a fault of the group `client` does at the gateways of its nodes. Each effect uses only some fields."""

    fault: int
    effect: str
    """The verb, such as "hang" or "lose-reply". A fault of a service holds a request as "before" or "pause" does."""
    nodes: tuple[int, ...]
    api: str = ""
    """Empty: the gateways of all APIs."""
    requests: tuple[str, ...] = ()
    """The kinds of requests that it affects."""
    error: str = ""
    """A name in `cluster.emulator.faults.apis`."""
    odds: int = 100
    times: int = 0
    """Strikes at most, on all gateways together; 0: no limit."""
    nth: int = 1
    """It begins with this request among those that fit, on all gateways together."""
    reset_ms: int | None = None
    """So long after a lost reply, the connection is reset; None: never."""
    delay_ms: int = 0
    rate: int = 0
    """Bytes per second, for each connection and direction."""
    key: str = ""
    """It affects only what concerns the keys with this prefix."""
    topic: str = ""
    """It affects only the requests that name this topic."""
    group: str = ""
    """It affects only this consumer group."""
    revision: int = 0
    """Where the history was compacted; 0: not yet."""
    seed: int = 0
    only: str = ""
    """The direction that it affects, "requests" or "replies"; empty: both."""
    needs_service: bool = False
    """It affects only the copies of a service, even before that has started."""
    copy: int = 0
    """It affects only this copy of a service."""
    is_fatal: bool = False
    """The sender of the held request is killed, so a request that is not applied yet never is."""
    is_released: bool = False
    """The request that it has held goes on."""

    def selects(self, incarnation: Incarnation | None) -> bool:
        """Tell whether it can affect a client. None stands for one that is no copy of a service."""
        if incarnation is None:
            return not (self.needs_service or self.copy)
        return self.copy in (0, incarnation.copy)


def write_client_rules(run_dir: Path, rules: list[ClientRule]) -> None:
    """Replace the rules for the proxies of real servers. Raises OSError."""
    temporary = run_dir / f"{_RULES_FILE}.new"
    temporary.write_bytes(msgspec.json.encode(rules))
    temporary.replace(run_dir / _RULES_FILE)


def read_client_rules(run_dir: Path) -> list[ClientRule]:
    """Return what `write_client_rules` wrote last. Raises OSError."""
    try:
        return msgspec.json.decode((run_dir / _RULES_FILE).read_bytes(), type=list[ClientRule])
    except FileNotFoundError:
        return []


class Tally:
    """The strikes of one fault. The supervisor creates and removes it, and the gateways add to it."""

    def __init__(self, run_dir: Path, fault: int, limit: int = 0, suffix: str = "tally") -> None:
        """A `limit` of 0 is none."""
        self._path = run_dir / f"fault-{fault}.{suffix}"
        self._limit = limit

    @classmethod
    def of_skipped(cls, run_dir: Path, rule: ClientRule) -> Tally:
        """Return the count of the requests before the rule's `nth`."""
        return cls(run_dir, rule.fault, rule.nth - 1, "skipped")

    @classmethod
    def of_others(cls, run_dir: Path, fault: int) -> Tally:
        """Return the activity beside a held request: a mark for the beginning and the end of each other one."""
        return cls(run_dir, fault, suffix="others")

    @classmethod
    def of_held(cls, run_dir: Path, fault: int) -> Tally:
        """Return the sender of a held request: one mark with the number of its copy, or 0 if it is none."""
        return cls(run_dir, fault, suffix="held")

    def create(self) -> None:
        """Begin at 0. Raises OSError."""
        self._path.write_bytes(b"")

    def add(self, node: int = 0) -> bool:
        """Count a strike. Return False if it must not happen: the limit is reached, or the fault is over.

        A strike that cannot be counted must not happen either, such as under `node descriptors`.
        """
        try:
            with os.fdopen(os.open(self._path, os.O_WRONLY | os.O_APPEND), "wb", 0) as file:
                file.write(bytes([node]))
                return not self._limit or file.tell() <= self._limit
        except OSError:
            return False

    def read(self) -> int:
        """Return the strikes so far. Raises OSError."""
        size = self._path.stat().st_size
        return min(size, self._limit or size)

    def marks(self) -> bytes:
        """Return all that `add` has got. Raises OSError."""
        return self._path.read_bytes()

    def first_node(self) -> int:
        """Return the node of the first strike. Raises OSError."""
        return self.marks()[0]

    def is_used_up(self) -> bool:
        """Tell whether the limit is reached. Raises OSError."""
        return 0 < self._limit == self.read()

    def remove(self) -> None:
        """End the count. No gateway can strike after that, even if it still has the rule."""
        self._path.unlink(missing_ok=True)
