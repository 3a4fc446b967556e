"""Ends the waits of a consumer group early while `explore` runs a service, whose processes raftdeck knows.

Kafka would do the same with shorter settings for sessions and for its initial delay.
"""

from collections.abc import Collection

from cluster.common.files.copies import Incarnation, ServiceFiles


class ServiceShortcuts:
    """Implements `membership.Shortcuts`. For any thread."""

    def __init__(self, files: ServiceFiles) -> None:
        self._files = files

    def has_died(self, incarnation: Incarnation) -> bool:
        """See `Shortcuts`."""
        table = self._files.table()
        return table is not None and table.skips_waits and table.running(incarnation) is None

    def are_all(self, incarnations: Collection[Incarnation | None]) -> bool:
        """See `Shortcuts`."""
        table = self._files.table()
        if table is None or not table.skips_waits or not table.entries:
            return False
        return all(entry.incarnation in incarnations for entry in table.entries)
