"""Writers and a watch on a kube-apiserver, and the check of what they saw.

The writers create ConfigMaps with random names at a fixed rate. The watch behaves as Kubernetes' own clients
do: it resumes after the last revision that it saw, and lists again only if the server answers 410 Gone. That
happens when the server rebuilds its cache, for example after its own watch on the store has failed
repeatedly. Objects are never changed, so a list has every write that the watch was refused.
"""

import contextlib
import http.client
import json
import secrets
import threading
import time
from collections import Counter
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from itertools import pairwise
from typing import Any, Final, NamedTuple, override

from cluster.bench.children import ChildError, wait_until
from cluster.bench.kubernetes.server import UNANSWERED, ApiServer
from cluster.common.closing import Closing

OBJECTS: Final = "/api/v1/namespaces/default/configmaps"
DATA_BYTES: Final = 4_096
WRITERS: Final = 4
WRITE_TIMEOUT_S: Final = 2
WATCH_S: Final = 3
"""The server ends each watch request after this time, so that the thread can stop."""
RETRY_S: Final = 0.2


class Write(NamedTuple):
    """An object, and the revision of the store (its resourceVersion) at which it was created."""

    revision: int
    name: str

    @classmethod
    def of(cls, document: Mapping[str, Any]) -> Write:
        """Read the metadata of an object."""
        return cls(int(document["metadata"]["resourceVersion"]), document["metadata"]["name"])


def flaws(acknowledged: list[Write], seen: list[Write], stored: list[Write]) -> list[str]:
    """Compare the answers to the writers, and the events of the watch, with the final content of the store.

    A write that timed out may be stored or not. If it is, the watch must have seen it in its place.
    """
    last = max([*acknowledged, *seen], default=Write(0, ""))
    due = {write for write in stored if write <= last}
    wrong = {
        "acknowledged, and not stored": set(acknowledged) - due,
        "stored, and not seen by the watch": due - set(seen),
        "seen by the watch, and not stored": set(seen) - due,
        "seen twice or out of order": {b for a, b in pairwise(seen) if b <= a},
    }
    return [f"{len(found)} {what}, first {min(found)}" for what, found in wrong.items() if found]


class Traffic(Closing):
    """Runs from its creation until `finish`. Its lists only grow, so other threads may look at their length."""

    def __init__(self, server: ApiServer, writes_per_s: float) -> None:
        self.acknowledged: list[Write] = []
        self.seen: list[Write] = []
        self.relisted: list[Write] = []
        """The part of `seen` that came from a list after 410 Gone."""
        self.refusals: list[str] = []
        """Why each of the other writes failed."""
        self._server, self._interval_s = server, WRITERS / writes_per_s
        self._stop_writing, self._stop_watching = threading.Event(), threading.Event()
        self._revision = wait_until(self._list, "kube-apiserver lists nothing")[0]
        self._pool = ThreadPoolExecutor(WRITERS + 1, "kubernetes")
        self._watcher = self._pool.submit(self._watch)
        self._writers = [self._pool.submit(self._write, number) for number in range(WRITERS)]

    @override
    def close(self) -> None:
        """End the threads."""
        self._stop_writing.set()
        self._stop_watching.set()
        self._pool.shutdown()

    def await_writes(self, count: int) -> None:
        """Wait for `count` more acknowledgements. Raises `ChildError` after a minute without one."""
        for goal in range(len(self.acknowledged), len(self.acknowledged) + count):
            try:
                wait_until(lambda: self._has_more_than(goal), "no write succeeds")  # noqa: B023 - called at once
            except ChildError as error:
                raise ChildError(f"{error}; refusals: {dict(Counter(self.refusals))}") from None

    def await_watch(self) -> None:
        """Wait until the watch has reached the last write that is acknowledged now. Raises `ChildError`."""
        last = max(self.acknowledged, default=Write(0, "")).revision
        wait_until(
            lambda: self._is_running() and self._revision >= last,
            f"the watch does not reach revision {last}",
        )

    def finish(self) -> None:
        """Stop the writers, and stop the watch when it has caught up. Raises `ChildError`."""
        self._stop_writing.set()
        for writer in self._writers:
            writer.result()
        self.await_watch()
        self._stop_watching.set()
        self._watcher.result()

    def listed(self) -> list[Write]:
        """Return all objects, from a consistent list. Raises `ChildError`."""
        return wait_until(self._list, "kube-apiserver lists nothing")[1]

    def _has_more_than(self, count: int) -> bool:
        return self._is_running() and len(self.acknowledged) > count

    def _is_running(self) -> bool:
        """Raise the error of a thread that has failed."""
        for thread in (self._watcher, *self._writers):
            if thread.done():
                thread.result()
        return not self._watcher.done()

    def _write(self, number: int) -> None:
        pause_s = self._interval_s * number / WRITERS
        with self._server.connect() as link:
            while not self._stop_writing.wait(pause_s):
                began = time.monotonic()
                self._create(link)
                pause_s = began + self._interval_s - time.monotonic()

    def _create(self, link: http.client.HTTPSConnection) -> None:
        text = secrets.token_urlsafe(DATA_BYTES)[:DATA_BYTES]
        body = json.dumps({"metadata": {"name": secrets.token_hex(8)}, "data": {"text": text}})
        try:
            path = f"{OBJECTS}?timeout={WRITE_TIMEOUT_S}s"
            with self._server.send(link, path, body.encode()) as response:
                answer = json.loads(response.read())
        except UNANSWERED as error:
            link.close()
            self.refusals.append(type(error).__name__)
            return
        if response.status == HTTPStatus.CREATED:
            self.acknowledged.append(Write.of(answer))
        else:
            self.refusals.append(f"{response.status} {answer['message']}")

    def _list(self) -> tuple[int, list[Write]] | None:
        """Return the revision of a list, and its objects in the order of their creation. None if it fails."""
        with (
            contextlib.suppress(*UNANSWERED),
            self._server.connect() as link,
            self._server.send(link, f"{OBJECTS}?timeout=10s") as response,
        ):
            if response.status == HTTPStatus.OK:
                found = json.loads(response.read())
                revision = int(found["metadata"]["resourceVersion"])
                return revision, sorted(map(Write.of, found["items"]))
        return None

    def _watch(self) -> None:
        while not self._stop_watching.is_set():
            try:
                status = self._follow()
            except UNANSWERED:
                status = HTTPStatus.SERVICE_UNAVAILABLE
            if status == HTTPStatus.GONE and (found := self._list()):
                missed = [write for write in found[1] if write.revision > self._revision]
                self.seen += missed
                self.relisted += missed
                self._revision = found[0]
            elif status != HTTPStatus.OK:
                self._stop_watching.wait(RETRY_S)

    def _follow(self) -> int:
        """Read one watch request to its end, and return its status."""
        path = f"{OBJECTS}?watch=1&timeoutSeconds={WATCH_S}&resourceVersion={self._revision}"
        with self._server.connect() as link, self._server.send(link, path) as response:
            if response.status != HTTPStatus.OK:
                return response.status
            for event in map(json.loads, response):
                if event["type"] == "ERROR":
                    return int(event["object"]["code"])
                write = Write.of(event["object"])
                if event["type"] != "ADDED":
                    raise ChildError(f"the watch reports {event['type']} for {write}")
                self.seen.append(write)
                self._revision = write.revision
        return HTTPStatus.OK
