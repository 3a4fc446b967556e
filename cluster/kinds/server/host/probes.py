"""Reads the status of any server, with the `[ready]` and `[role]` of its recipe."""

import contextlib
import http.client
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from cluster.kinds.server.host.listeners import host_for
from cluster.kinds.server.placeholders import Filler
from cluster.kinds.server.probe_format import Probe, RoleProbe
from cluster.kinds.server.recipe import Words
from node.status.metrics import GroupSnapshot, NodeSnapshot
from node.status.server import ServerSnapshot

TIMEOUT_S: Final = 5.0
"""Enough for a busy machine. The status shows the silence earlier (`host.health`)."""
_READ_S: Final = 1.0
"""For the rest of an answer that has begun."""
QUIET_S: Final = 0.05
"""An answer on a connection that stays open is complete after this silence."""
_WAIT_S: Final = 0.5
"""How long a reading waits for `[ready]` before it asks for the role. The check goes on beside the next readings."""
_WAITS_MAX: Final = 4
"""After this many waits, 2 s in all, the server is not ready. They are counted, so that a freeze adds only one."""
_KNOCK_S: Final = 1.0
"""Between two mere connections to a server that has started. Many servers log each of them."""
ANSWER_BYTES_MAX: Final = 4 << 20
"""etcd's metrics have 0.2 MiB."""


def fetch(connection: http.client.HTTPConnection, path: str, body: bytes | None = None) -> str:
    """GET a path, or POST a body to it. Raises OSError or ValueError, and can then be called again."""
    try:
        connection.request("GET" if body is None else "POST", path, body)
        response = connection.getresponse()
        text = response.read(ANSWER_BYTES_MAX).decode(errors="replace")
    except (OSError, http.client.HTTPException) as error:
        connection.close()
        raise OSError(f"{path}: {error}") from None
    if response.status // 100 != 2:
        raise ValueError(f"{path}: HTTP status {response.status}: {text.strip()!r:.200}")
    return text


class _OtherAnswerError(ValueError):
    """The server has answered, but not as the probe expects."""


class Reader:
    """See `host.Reader`.

    A `[ready]` may hold only once after a start, for example because it creates a table. So it is a test of health
    only when it has held twice in a row. Until then, any answer after the first right one shows a ready server.
    """

    def __init__(self, filler: Filler, output: Callable[[Words], str]) -> None:
        self._filler, self._recipe, self._output = filler, filler.server.recipe, output
        self._was_ready = self._has_held = self._held_last = self._repeats = False
        self._checked = "", 0
        """The problem that the last check of `[ready]` has found, and when that check began."""
        self._checking: threading.Thread | None = None
        self._waits, self._waits_max = 0, _WAITS_MAX
        probes = [one for _, one in self._recipe.probes()]
        self._only_knocks = all(map(_is_knock, probes))
        self.interval_s = 0.5 if any(one.command for one in probes) else 0.2

    def read(self, base: NodeSnapshot) -> NodeSnapshot:
        """Check the readiness, and ask for the role. A server that is no longer ready may still tell its role."""
        ready, role, problem, ready_ns = self._recipe.ready, self._recipe.role, "", 0
        if not (role and self._was_ready):
            self._checked = "", time.monotonic_ns()
            self._ask_ready(ready or Probe())
            if not self._was_ready:
                self._ask_ready(ready or Probe())
        elif ready:
            problem, ready_ns = self._readiness(ready)
        self._was_ready = True
        if self._only_knocks:
            self.interval_s = _KNOCK_S
        server = ServerSnapshot(
            ready=not problem,
            problem=problem,
            ready_ns=ready_ns,
            is_only_knocked=self._only_knocks,
            has_held_once=not self._repeats,
        )
        return self._with_role(base, role, server) if role else replace(base, server=server)

    def _readiness(self, ready: Probe) -> tuple[str, int]:
        """Ask `[ready]` in a thread, so that a check that hangs does not hide the role of a stale leader."""
        if self._checking is None:
            self._checking = threading.Thread(target=self._check, args=(ready,), daemon=True)
            self._checking.start()
            self._waits = 0
        self._checking.join(_WAIT_S)
        if self._checking.is_alive():
            self._waits += 1
        else:
            self._checking = None
        problem, began_ns = self._checked
        if not (self._checking or problem):
            self._waits_max = _WAITS_MAX + 2 * self._waits  # a slow check is no late check
        elif self._checking and self._waits >= self._waits_max:
            problem = problem or "ready: it has not answered recently"
        return problem, began_ns

    def _check(self, ready: Probe) -> None:
        began_ns = time.monotonic_ns()
        try:
            self._ask_ready(ready)
            self._checked = "", began_ns
        except ValueError as error:
            self._checked = str(error), began_ns

    def _ask_ready(self, ready: Probe) -> None:
        """Raise ValueError if the server is not ready."""
        held_before, self._held_last = self._held_last, False
        try:
            self._ask("ready", ready)
        except _OtherAnswerError:
            if self._repeats or not self._has_held:
                raise
        else:
            self._has_held = self._held_last = True
            self._repeats |= held_before

    def _with_role(
        self, base: NodeSnapshot, role: RoleProbe, server: ServerSnapshot
    ) -> NodeSnapshot:
        answer, numbers = self._ask("role", role), {}
        for name, pattern in (("term", role.term), ("commit", role.commit)):
            if pattern and (found := self._filler.pattern(pattern).search(answer)):
                numbers[name] = _number(name, found[1] or "")
        leads = self._filler.pattern(role.leader).search(answer) is not None
        term, commit = numbers.get("term", 0), numbers.get("commit", 0)
        group = GroupSnapshot(
            0,
            "leader" if leads else "follower",
            term,
            vote=0,
            leader=base.node if leads else 0,
            last=commit,
            commit=commit,
            applied=commit,
            durable=commit,
            elections=0,
        )
        return replace(base, groups=(group,), server=replace(server, known=(*numbers,)))

    def _ask(self, key: str, probe: Probe) -> str:
        try:
            answer = self._answer(probe)
        except OSError as error:
            raise ValueError(f"{key}: {error}") from None
        except ValueError as error:
            raise _OtherAnswerError(f"{key}: {error}") from None
        if not self._filler.pattern(probe.expect).search(answer):
            raise _OtherAnswerError(f"{key}.expect does not match the answer {answer!r:.200}")
        return answer

    def _answer(self, probe: Probe) -> str:
        filler = self._filler
        if probe.command:
            return self._output(probe.command)
        if not filler.ports:
            return ""
        port = filler.ports[probe.port or self._recipe.port_names[0]].inner
        host = host_for(port, has_switch=filler.has_switch)
        if probe.get:
            with contextlib.closing(http.client.HTTPConnection(host, port, TIMEOUT_S)) as link:
                return fetch(link, filler.text(probe.get))
        with socket.create_connection((host, port), TIMEOUT_S) as connection:
            if _is_knock(probe):
                return ""
            connection.sendall(bytes.fromhex(probe.send_hex) or filler.text(probe.send).encode())
            return _receive(connection).decode("latin-1" if probe.send_hex else "utf-8", "replace")


def _is_knock(probe: Probe) -> bool:
    asks = probe.send or probe.send_hex or probe.get or probe.command or probe.expect
    return not (asks or isinstance(probe, RoleProbe))


def _receive(connection: socket.socket) -> bytes:
    if not (answer := connection.recv(1 << 16)):
        raise ValueError("the server closed the connection without an answer")
    connection.settimeout(QUIET_S)
    deadline = time.monotonic() + _READ_S
    with contextlib.suppress(TimeoutError, ConnectionResetError):
        while more := connection.recv(1 << 16):
            answer += more
            if len(answer) > ANSWER_BYTES_MAX or time.monotonic() > deadline:
                break
    return answer


def _number(name: str, text: str) -> int:
    with contextlib.suppress(ValueError):
        if 0 <= (number := int(text, 16 if text.startswith("0x") else 10)) < 1 << 63:
            return number
    raise ValueError(f"role.{name}: expected an integer, got {text!r:.40}")
