"""Tells a snapshot that crosses a narrow link slowly from one that never arrives."""

from collections.abc import Mapping
from typing import Final

from node.raft.types import GroupId, NodeId
from node.storage.transfer import SnapshotTransfer

SNAPSHOTS_MAX: Final = 16
"""Per node and group. The log may pass a slow copy, but the clients of a healed cluster soon stop writing."""


class FetchProgress:
    """Remembers how far each node has come with its snapshots since the cluster healed."""

    def __init__(self) -> None:
        self._reached: dict[tuple[NodeId, GroupId], dict[tuple[NodeId, int], int]] = {}
        """For each receiver and group: the most bytes that arrived, by sender and index of the snapshot."""

    def has_advanced(self, transfers: Mapping[NodeId, SnapshotTransfer]) -> bool:
        """Tell whether a node has more of a snapshot than ever before. Beginning again is no progress.

        Requests can overtake each other, so a piece behind a gap counts too.
        """
        advanced = False
        for node, transfer in transfers.items():
            if (fetch := transfer.fetch) is not None:
                reached = self._reached.setdefault((node, fetch.group), {})
                name, arrived = (fetch.source, fetch.place.index), fetch.window.arrived
                if arrived > reached.get(name, 0) and len(reached) <= SNAPSHOTS_MAX:
                    reached[name], advanced = arrived, True
        return advanced


def unfinished(transfers: Mapping[NodeId, SnapshotTransfer]) -> list[str]:
    """Describe the snapshots that are under way."""
    return [
        f"node {node} makes no progress with the snapshot of node {fetch.source}, at byte {fetch.got}"
        for node, transfer in transfers.items()
        if (fetch := transfer.fetch) is not None
    ]
