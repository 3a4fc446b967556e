"""Chooses between a program's own support for virtual time and an adapter, by sending it one `init`."""

from __future__ import annotations

import contextlib
import math
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec.structs import asdict

from cluster.sim.guests.adapters.runtimes import ADAPTERS, AdaptedCommand
from cluster.sim.guests.processes import NotOptedInError, Process
from node.guest.addresses import INIT_CLIENT, INIT_ID
from node.guest.program import Command
from node.guest.wire import MistakeError

OPT_IN_S: Final = 2.0
"""Real time between a program's first message and its `done`. Most programs write both at once."""
_INIT: Final = (
    b'{"src":"%b","dest":"n1","body":{"type":"init","msg_id":%d,"node_id":"n1",'
    b'"node_ids":["n0","n1","n2"],"seed":1},"id":0,"now":0}\n' % (INIT_CLIENT.encode(), INIT_ID)
)


def adapted(command: Command, say: Callable[[str], object]) -> Command:
    """Return the command with an adapter if it needs one, and announce that. Raises `UsageError`."""
    for name, adapter in ADAPTERS.items():
        if adapter.wrap(command.arguments) is not None:
            wrapped = AdaptedCommand(**asdict(command), adapter=name)
            if adapter.is_optional and not _needs_adapter(command, wrapped):
                break
            say(f"the program runs on virtual time through the adapter for {name}")
            for warning in adapter.warnings(command.arguments):
                say(f"warning: {warning}")
            return wrapped
    return command


def _needs_adapter(command: Command, wrapped: AdaptedCommand) -> bool:
    """A program that fails both ways gets no adapter, so that the run reports its own mistake."""
    try:
        _answers_init(command, OPT_IN_S)
    except NotOptedInError:
        return True
    except MistakeError as mistake:
        # A strict parser rejects the fields `now` and `seed`, which an adapter removes.
        with contextlib.suppress(MistakeError):
            return mistake.kind in ("crash", "init") and _answers_init(wrapped, math.inf)
    return False


def _answers_init(command: Command, opt_in_s: float) -> bool:
    with (
        tempfile.TemporaryDirectory(prefix="raftdeck-sim-") as files,
        contextlib.closing(Process(command, Path(files), opt_in_s)) as process,
    ):
        messages, _ = process.step(_INIT)
    return bool(messages)
