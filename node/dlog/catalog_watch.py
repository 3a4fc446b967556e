"""Polls this node's copy of group 0 for the catalog. The copy may be stale: see `node.dlog.barrier`."""

from typing import cast

from node.dlog.catalog import CATALOG_KEY, Catalog
from node.formats import NewerFormatError
from node.kv.machine import KeyValueMachine
from node.kv.model import Item
from node.raft.types import FOREVER
from node.runtime.group import GroupRuntime


class CatalogWatch:
    """Remembers how far the node has read group 0."""

    def __init__(self, root: GroupRuntime) -> None:
        self.root = root
        """Group 0."""
        self.applied = -1
        """The applied index of group 0 at the last poll."""
        self.poll_at = -FOREVER
        self.is_valid = False
        """Whether the catalog exists and could be decoded."""
        self._revision = 0
        """The revision of the catalog's key when it was last decoded; 0 if the key did not exist."""

    def item(self) -> Item | None:
        """Return the stored catalog, if there is one. Group 0 must not be loading."""
        return cast("KeyValueMachine", self.root.machine).state.get(CATALOG_KEY)

    def decode_if_changed(self, item: Item | None) -> Catalog | None:
        """Decode the catalog in `item` and update `is_valid`. Return None if it is unchanged since the last call.

        If the key was deleted or cannot be decoded, return an empty catalog.
        """
        revision = item.mod_revision if item else 0
        if revision == self._revision:
            return None
        self._revision = revision
        self.is_valid = False
        if item is None:
            return Catalog()
        try:
            catalog = Catalog.decode(bytes(item.value))
        except ValueError, NewerFormatError:
            return Catalog()  # any client can write this key; `Admin` reports what is wrong with it
        self.is_valid = True
        return catalog
