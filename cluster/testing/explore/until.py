"""Repeats the shell command of `--until` while a service runs."""

import os
import time
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.text.plain import printable
from cluster.testing.chaos.command import judges
from cluster.testing.chaos.command.orders import Ending
from cluster.testing.explore.shell import Shell
from cluster.testing.service.service import Service, ServiceError

_LOG: Final = "until.log"
"""It has the output of the last try. That of all tries would drown the report."""
_CANNOT_RUN: Final = 126, 127
"""The shell's exit codes for a command that is not executable, or not found."""
_PAUSE_S_MIN: Final = 0.05
_PAUSE_S_MAX: Final = 0.5
_TRY_S_MIN: Final = 10.0
"""The last try gets so long, even if that exceeds the limit."""
_LAST_LINES: Final = 3


def await_condition(shell: Shell, line: str, service: Service, limit_s: float) -> None:
    """Return when `line` succeeds while the service is at rest. Raises `ServiceError`, and `UsageError` if it cannot run."""
    log = shell.printed.with_name(_LOG)
    words = ["sh", "-c", 'exec "$@" >"$0" 2>&1', os.fspath(log), "sh", "-c", line]
    deadline, is_at_rest = time.monotonic() + limit_s, False
    while True:
        began = time.monotonic()
        ending = shell.run(words, max(_TRY_S_MIN, deadline - began), meanwhile=service.check)
        service.check()
        if ending.code == 0 and not ending.problem:
            if is_at_rest and service.leave():
                return
            service.await_rest()
            is_at_rest = True
            continue
        is_at_rest = False
        if ending.code in _CANNOT_RUN or time.monotonic() > deadline:
            lines = printable(log.read_bytes(), keep="\n").splitlines()[-_LAST_LINES:]
            raise _error(ending, lines, service, limit_s)
        # It gets at most half of a core, because a starved service would make the run slower still.
        time.sleep(min(_PAUSE_S_MAX, max(_PAUSE_S_MIN, time.monotonic() - began)))


def _error(ending: Ending, lines: list[str], service: Service, limit_s: float) -> Exception:
    how = "did not end" if ending.is_late else judges.describe(ending)
    if ending.code in _CANNOT_RUN:
        return UsageError("\n".join([f"--until {how}; it must be a command of the shell", *lines]))
    text = f"it did not reach --until within {limit_s:.0f} s (see --time-limit); the last try {how}"
    return ServiceError(
        "\n".join([text, *(f"--until: {x}" for x in lines), *service.last_output()])
    )
