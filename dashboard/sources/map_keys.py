"""Reads the first keys of one node's copy of the key-value map, for the page of keys.

The reads are local. So they need no quorum, and add no entry and no message to what the dashboard shows.
"""

import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cluster.client.store import Store, with_prefix
from cluster.client.types import ClientError, Range, prefix_end
from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster
from dashboard.presenter.pages.map import ListedKey, Listing
from node.kv.model import Item, KeyValue, ReadPage, RefusedError
from node.raft.types import NodeId
from node.system import cluster_time

KEYS_MAX: Final = 200
FETCHED_MAX: Final = 4_096
"""Each group sends as many keys as are listed. So a cluster of 256 groups lists only 16."""
SHOWN_BYTES_MAX: Final = 256
"""The part of a key or value that is kept. It fills the widest screen."""
EVERY_S: Final = 1.0
_PAUSE_FACTOR: Final = 10
"""A slow read is followed by a longer pause, so that the page takes at most a tenth of the node's time."""
_TIMEOUT_S: Final = 2.0


class MapKeys:
    """The screen's thread calls `listing`. Each read has its own thread and connection."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._thread: threading.Thread | None = None
        self._newest = Listing()
        self._due = 0.0
        """The monotonic time of the next read."""

    def listing(self, node: int, prefix: str = "") -> Listing:
        """Return the newest listing at once, and start a read in the background if one is due.

        After a change of `node` or `prefix`, the result is still the old listing until that read ends.
        """
        is_new = (self._newest.node, self._newest.prefix) != (node, prefix)
        is_reading = self._thread is not None and self._thread.is_alive()
        if (is_new or time.monotonic() >= self._due) and not is_reading:
            self._thread = threading.Thread(
                target=self._run, args=(node, prefix), name="keys", daemon=True
            )
            self._thread.start()
        return self._newest

    def close(self) -> None:
        """Wait briefly for a running read. A slower read ends by its own timeout."""
        if self._thread is not None:
            self._thread.join(0.2)

    def _run(self, node: int, prefix: str) -> None:
        """Read the keys in this thread, publish the listing, and schedule the next read."""
        began = time.monotonic()
        pause_s = EVERY_S
        try:
            items, has_more = self._read(NodeId(node), prefix.encode(errors="replace"))
        except (ClientError, RefusedError, CommandError, OSError) as error:
            found = Listing(node, prefix, problem=str(error))
        else:
            found = Listing(node, prefix, tuple(map(_listed, items)), has_more)
            pause_s = max(EVERY_S, _PAUSE_FACTOR * (time.monotonic() - began))
        self._due = time.monotonic() + pause_s
        self._newest = found._replace(unix_ms=cluster_time.unix_ms())

    def _read(self, node: NodeId, prefix: bytes) -> tuple[Sequence[KeyValue], bool]:
        """Read the first keys with this prefix from one node. Return their items, and whether there are more."""
        with LocalCluster.attach(str(self._data_dir)) as cluster, cluster.client() as client:
            # Only `ReadPage` returns leases. A cluster of several groups has none, so a range read is enough.
            if (groups := cluster.spec.groups) > 1:
                wanted = Range(prefix, prefix_end(prefix), min(KEYS_MAX, FETCHED_MAX // groups))
                ranged = client.range(wanted, _TIMEOUT_S, node=node)
                return ranged.items, ranged.more
            query = ReadPage(*with_prefix(prefix), revision=0, wanted=KEYS_MAX)
            page = Store(client, _TIMEOUT_S, node=node).do(query)
            return page.items, bool(page.next_key) or page.count > len(page.items)


def _listed(item: KeyValue) -> ListedKey:
    """Keep what the page shows of an item: the first bytes of its key and value."""
    lease = item.lease if isinstance(item, Item) else 0
    key = item.key[:SHOWN_BYTES_MAX]
    value = item.value[:SHOWN_BYTES_MAX]
    return ListedKey(key, value, len(item.value), item.mod_revision, lease)
