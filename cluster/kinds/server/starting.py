"""Waits for real servers to start. The error for one that does not shows its last lines."""

import os
import re
import time
from collections.abc import Callable
from typing import Final

from cluster.common.exits import InconclusiveError, OperationFailedError, WaitTimeoutError
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.servers import why_not_ready
from cluster.kinds.server.layout import has_private_loopback
from node.console import shortened
from node.exits import NodeExit
from wal.common.system.clock import monotonic

LINES_MAX: Final = 30
"""In Go and Java, the reason of a crash stands above a stack or a usage text."""
STATUS_S: Final = 0.15
"""The pause of a wait for servers. Their hosts ask them about this often, and each frame takes CPU time from their start."""
_TAIL_BYTES: Final = 256 << 10
_LINE_BYTES_MAX: Final = 400
_HOST_MARK: Final = " raftdeck: "
"""After the time, this marks a line of the host. The supervisor's lines begin with "--- "."""
STARTED: Final = "--- raftdeck: the server starts"
"""The first line of each host."""
_NO_WAY: Final = re.compile(
    r"(?i)connection ?refused|network is unreachable|name resolution|UnknownHost|no such host"
)
"""In the output of a server that has called something outside its namespace."""


def await_servers(
    spec: ClusterSpec, look: Callable[[], ClusterFrame], timeout_s: float, spare: int
) -> ClusterFrame:
    """Wait until all servers are ready, except for `spare` dead ones. Raises `CommandError`."""
    deadline = monotonic() + timeout_s
    while True:
        frame = look()
        ended = [part.node for part in frame.nodes if not part.process.state.alive]
        if len(ended) > spare:
            code = frame.node(ended[0]).process.exit_code
            error = start_error(spec, ended[0])
            raise InconclusiveError(str(error)) if code == NodeExit.CALL_REFUSED else error
        if (late := why_not_ready(frame)) is None:
            return frame
        if monotonic() > deadline:
            text = f"not within {timeout_s:g} s: {late[1]}"
            raise WaitTimeoutError(f"{text}\n{last_lines(spec, late[0])}")
        time.sleep(STATUS_S)


def start_error(spec: ClusterSpec, node: int) -> OperationFailedError:
    """Say why a node has ended during its start."""
    said = [line.partition(_HOST_MARK)[2] for line in _lines(spec, node) if _is_of_host(line)]
    return OperationFailedError(
        f"{spec.names(node)}: {said[-1] if said else 'it has ended'}\n{last_lines(spec, node)}"
    )


def last_lines(spec: ClusterSpec, node: int) -> str:
    """Return the end of a server's output since its last start. If that is long, also its beginning."""
    lines = [shortened(x, _LINE_BYTES_MAX) for x in _lines(spec, node) if not _is_of_host(x)]
    if not lines:
        return "It has written nothing."
    if len(lines) > LINES_MAX:
        lines = [*lines[:3], "…", *lines[4 - LINES_MAX :]]
    text = "\n  ".join([f"Its last lines, from {spec.node_dir(node) / 'node.log'}:", *lines])
    if has_private_loopback(spec.open_to, has_switch=spec.kind.has_switch) and _NO_WAY.search(text):
        text += "\nThe servers have a private loopback. If this one needs the machine's network, give --open-to all."
    return text


def last_output(spec: ClusterSpec, node: int) -> str:
    """Return the end of what a server has written since its last start, unabridged."""
    return "\n".join(line for line in _lines(spec, node) if not _is_of_host(line))


def is_of_server(line: str) -> bool:
    """Tell whether the server has written a line of its node's log, and not raftdeck."""
    return not (_is_of_host(line) or line.startswith("--- "))


def _is_of_host(line: str) -> bool:
    return line.startswith(_HOST_MARK, len("12:00:00"))


def _lines(spec: ClusterSpec, node: int) -> list[str]:
    try:
        with (spec.node_dir(node) / "node.log").open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - _TAIL_BYTES))
            text = file.read(_TAIL_BYTES).decode(errors="replace").rpartition(STARTED)[2]
    except OSError:
        return []
    return [line for line in text.splitlines() if line.strip() and not line.startswith("--- ")]
