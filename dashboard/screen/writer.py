"""Writes one key from the dashboard, and follows it to its commit.

To follow a write is to keep its `Write` up to date for the screen: its entry in the leader's log, and the answer.
Only the newest write is followed.
"""

import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Protocol

from cluster.client.api import Client
from cluster.client.types import ClientConfig, ClientError, DefiniteError
from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster
from dashboard.presenter.pages.messages.followed_write import Write
from dashboard.sources.entry_finder import EntryFinder
from node.system import cluster_time

TIMEOUT_S: Final = 300.0
"""Somebody who delivers each message by hand needs minutes for one write."""
POLL_S: Final = 0.1
POLLS_AFTER_ANSWER: Final = 20
"""Under load, a node needs several polls to search its log."""
_PATIENT: Final = ClientConfig(request_timeout_ns=5 * 10**9, request_timeout_ns_max=60 * 10**9)
"""A repeated request is another entry in the log, which would confuse the picture."""


class Writer(Protocol):
    """Writes to the cluster. Every method returns at once."""

    @property
    def write(self) -> Write | None:
        """The last write."""

    def put(self, key: str, value: str) -> None:
        """Begin a write. It replaces `write`."""

    def forget(self) -> None:
        """Stop following the write. It may still be applied."""


class LiveWriter:
    """A `Writer` for a running cluster. Its threads end with the process at the latest."""

    def __init__(self, run_dir: Path, on_put: Callable[[], object] = lambda: None) -> None:
        """Write to the cluster in `run_dir`. `on_put` is called before each write."""
        self._on_put = on_put
        self.write: Write | None = None
        self._run_dir = run_dir
        self._lock = threading.Lock()
        self._client: Client | None = None
        self._supervisor = 0
        """The pid of the supervisor for which `_client` was made."""

    def put(self, key: str, value: str) -> None:
        """Begin a write in a thread, and follow it in place of the previous one."""
        self._on_put()
        with self._lock:
            self.write = write = Write(f"{key}={value}", cluster_time.unix_ns() // 1000)
        _in_thread(lambda: self._put(write, key.encode(), value.encode()))

    def forget(self) -> None:
        """Stop following the write. It may still be applied."""
        with self._lock:
            self.write = None

    def close(self) -> None:
        """Stop following the write, and close the client."""
        self.forget()
        if self._client is not None:
            self._client.close()

    def _connected(self, cluster: LocalCluster) -> Client:
        """Return the client. After a restart of the cluster, make a new one, because the members may differ."""
        with self._lock:
            earlier = client = self._client
            if client is None or self._supervisor != cluster.supervisor_pid:
                self._client = client = Client(cluster.endpoints(), TIMEOUT_S, _PATIENT)
                self._supervisor = cluster.supervisor_pid
        if earlier is not None and earlier is not client:
            earlier.close()  # outside the lock, because the callbacks of its writes take it
        return client

    def _put(self, write: Write, key: bytes, value: bytes) -> None:
        """Write and follow the entry in this thread. An error is stored in the write."""
        try:
            with LocalCluster(self._run_dir) as cluster:
                self._follow(cluster, write, key, value)
        except (CommandError, ClientError) as error:
            outcome = "failed" if isinstance(error, DefiniteError) else "outcome unknown"
            self._update(
                write, ended_us=cluster_time.unix_ns() // 1000, error=f"{outcome}: {error}"
            )

    def _follow(self, cluster: LocalCluster, write: Write, key: bytes, value: bytes) -> None:
        """Send the write, and poll the leader's log for its entry, to record the entry's index and term.

        Stop once the write is answered and its entry is found, `POLLS_AFTER_ANSWER` polls after the answer, or when
        the dashboard no longer follows it.
        """
        finder = EntryFinder(cluster, cluster.frame(), key, value)
        group = finder.group
        answered = threading.Event()
        future = self._connected(cluster).put_nowait(key, value)

        def note_answer(_: object) -> None:
            self._update(write, ended_us=cluster_time.unix_ns() // 1000)
            answered.set()

        future.add_done_callback(note_answer)
        polls_left = POLLS_AFTER_ANSWER
        is_found = False
        while polls_left and self._is_followed(write):
            is_answered = answered.wait(POLL_S)
            if is_answered:
                self._update(write, answer=f"revision {future.result().revision}")
            leader = cluster.frame().leader(group)
            finder.poll(cluster)
            if copies := finder.copies.get(leader or 0):
                found = copies[0]  # any further ones come from retries
                is_found = True
                self._update(write, group=group, leader=leader, index=found.index, term=found.term)
            if is_answered:
                polls_left = 0 if is_found else polls_left - 1

    def _is_followed(self, write: Write) -> bool:
        """Tell whether this write is still the one that the dashboard follows."""
        last = self.write
        return last is not None and last.began_us == write.began_us

    def _update(self, write: Write, **known: Any) -> None:
        """Set fields of a write, unless the dashboard has stopped following it."""
        with self._lock:
            if self.write is not None and self._is_followed(write):
                self.write = replace(self.write, **known)


def _in_thread(work: Callable[[], None]) -> None:
    """Run a function in a thread that ends with the process."""
    threading.Thread(target=work, name="writer", daemon=True).start()
