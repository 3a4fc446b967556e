"""Shows what a user's nodes print and send while a test runs."""

import contextlib
from collections.abc import Callable, Collection, Iterable
from typing import Final

from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.messages import MessageRecord, named

READ_BYTES_MAX: Final = 1 << 20
"""Of one node at a time."""


class Output:
    """Follows what `log` names: "stderr", "net-send" and "net-recv". For one thread."""

    def __init__(
        self, spec: ClusterSpec, tell: Callable[[str], None], log: Collection[str]
    ) -> None:
        self.shows_messages = "net-send" in log or "net-recv" in log
        self._spec = spec
        self._tell = tell
        self._log = log
        self._offsets = dict.fromkeys(spec.node_ids if "stderr" in log else (), 0)
        self._newest = 0

    def show_messages(self, records: Iterable[MessageRecord]) -> None:
        """Show new and changed records. A message comes again when its fate is known."""
        shown = self._newest
        for record in named(records, self._spec.names):
            self._newest = max(self._newest, record.sequence)
            is_new = not 0 < record.sequence <= shown
            if is_new and "net-send" in self._log:
                self._tell(f"send {record.text}")
            has_arrived = record.fate == "delivered" or (is_new and not record.receiver)
            if has_arrived and "net-recv" in self._log:
                self._tell(f"recv {record.text}")

    def show_stderr(self) -> None:
        """Show the new lines in the log of each node."""
        for node, offset in self._offsets.items():
            path = self._spec.node_dir(node) / "node.log"
            with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
                start = file.seek(offset if offset <= file.seek(0, 2) else 0)  # it was rotated
                text = file.read(READ_BYTES_MAX)
                if len(text) < READ_BYTES_MAX:
                    text = text[: text.rfind(b"\n") + 1]
                self._offsets[node] = start + len(text)
                for line in text.decode(errors="replace").splitlines():
                    self._tell(f"{self._spec.names(node)}: {line}")
