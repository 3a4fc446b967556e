"""The keys and leases that raftdeck itself keeps in group 0, beside those of its users.

The state machine applies stored entries by this definition, so changing it would replay logs differently. Give a new
kind of key the prefix `PREFIX`. The other patterns are narrow, because users may have keys such as `/archive/2024`.
"""

import re
from enum import IntEnum
from typing import Final

PREFIX: Final = b"\0raftdeck/"
_PATTERNS: Final = {
    PREFIX: rb"",
    b"/archive/": rb"[0-9a-f]{32}/(?:owner\Z|(?:segments|tables|trims|views)/)",
    b"/dlog/": rb"catalog\Z|(?:coordinators|groups|marks|rebalances|schemas|tenures|transactions)/",
    b"/percolator/": rb"oracle\Z|(?:central|commit-wait|hlc|max-ts|snowflake)/",
}
"""By prefix: how the rest of a reserved key begins."""
_match: Final = re.compile(b"|".join(b"%b(?:%b)" % pattern for pattern in _PATTERNS.items())).match
find_reserved: Final = re.compile(
    b"/(?:%b)"
    % b"|".join(
        b"(?<=%b)(?:%b)" % (prefix, rest.replace(rb"\Z", b"")) for prefix, rest in _PATTERNS.items()
    )
).search
"""Finds the start of a reserved key anywhere in a buffer. It scans for the slash that ends each prefix."""
RESERVED_BELOW: Final = b"0"
"""No key from this one on is reserved. A comparison is much faster than `is_reserved`."""
_RANGES: Final = [(prefix, prefix[:-1] + b"0") for prefix in _PATTERNS]

LEASE_IDS: Final = range(0x72646B << 40, 0x72646C << 40)
"""Above the ids that the cluster chooses (`node.kv.ids`). One in 8 million random ids of 63 bits falls here."""


class Scope(IntEnum):
    """How a request of etcd's model treats the reserved keys. It is stored in the flags of its entry."""

    PLAIN = 0
    """Like all other keys. Releases before 0.3 wrote only this."""
    NATIVE = 1
    """A range delete spares them."""
    ETCD = 2
    """No read, compare or delete finds them. The gateway refuses a put before it reaches the log."""
    INTERNAL = 3
    """Like all other keys, and etcd's alarms do not block the request."""


def is_reserved(key: bytes) -> bool:
    """Tell whether a key belongs to raftdeck."""
    return _match(key) is not None


def may_include_reserved(key: bytes, bound: bytes) -> bool:
    """Tell whether some k with key ≤ k < bound can be reserved. Most ranges need no check of each key."""
    return any(key < stop and start < bound for start, stop in _RANGES)
