"""Why the main loop of a node ends: a stop was requested, the supervisor is gone, or the node must restart."""

from collections.abc import Callable

from node.system.waiting import Wake


class StopState:
    """Collects the reasons to end. Main thread, and its signal handlers."""

    def __init__(self, wake: Wake) -> None:
        self.is_requested = False
        """Whether the process shall end, by request or because it is orphaned."""
        self._wake = wake
        self._is_orphaned = False
        self._needs_restart = False

    @property
    def restarts(self) -> bool:
        """Whether the node starts again after its loop has ended. A request to stop overrules a restart."""
        return self._needs_restart and not self.is_requested

    def request(self) -> None:
        """Request a clean stop. A signal handler may call this."""
        self.is_requested = True
        self._wake()

    def note_orphaned(self) -> None:
        """Note that the supervisor is gone."""
        self.is_requested = True
        self._is_orphaned = True

    def request_restart(self) -> None:
        """Ask for a new start from the disk, within this process."""
        self._needs_restart = True

    def may_end(self, has_handed_over: Callable[[], bool]) -> bool:
        """Tell whether a requested stop may happen now.

        A node first hands its groups over. An orphan does not, because the other nodes end too.
        """
        return self._is_orphaned or has_handed_over()
