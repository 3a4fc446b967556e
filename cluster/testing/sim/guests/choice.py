"""Chooses between a program's own support for virtual time and an adapter, by sending it one `init`.

A program opts in if it sends `done` within the time limit of a step. Waiting that long would delay every command
for all other programs. So after a short wait, the adapter lets the limit pass on virtual time.
"""

import contextlib
import math
import tempfile
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

from msgspec.structs import asdict, replace

from cluster.external.maelstrom.addresses import INIT_CLIENT, INIT_ID
from cluster.external.maelstrom.program import Command
from cluster.external.maelstrom.wire import MistakeError
from cluster.external.workdir.mirror import Mirror
from cluster.testing.sim.guests.adapters.runtimes import ADAPTERS, AdaptedCommand, ObstacleError
from cluster.testing.sim.guests.own_files import OwnFiles
from cluster.testing.sim.guests.processes import AdapterError, Done, NotOptedInError, Process

OPT_IN_S: Final = 0.3
"""The short wait between a program's first message and its `done`. Most programs write both at once."""
_PROBE: Final = {"RAFTDECK_PROBE": "1"}
"""With it, an adapter leaves `now` and `seed` in `init`, and puts `_PROBE_ID` into its own `done`."""
_PROBE_ID: Final = -1
_POLLING_ID: Final = -2
"""It takes the place of `_PROBE_ID` once the adapter has found the program in a polling loop."""
_TICK: Final = b'{"src":"raftdeck","dest":"n1","body":{"type":"tick"},"id":0,"now":%d}\n'
_INIT: Final = (
    b'{"src":"%b","dest":"n1","body":{"type":"init","msg_id":%d,"node_id":"n1",'
    b'"node_ids":["n0","n1","n2"],"seed":1},"id":0,"now":0}\n' % (INIT_CLIENT.encode(), INIT_ID)
)


def adapted(command: Command, say: Callable[[str], object]) -> Command:
    """Return the command with an adapter if it needs one, and announce how it runs. Raises `UsageError`."""
    with tempfile.TemporaryDirectory(prefix="raftdeck-sim-") as directory:
        Mirror(command, Path(directory)).announce_hidden(say)
    for name, adapter in ADAPTERS.items():
        if adapter.wrap(command.arguments) is not None:
            given = AdaptedCommand(**asdict(command), adapter=name)
            wrapped = _if_needed(command, given, say) if adapter.is_optional else given
            if wrapped is None:
                break
            given.wrapped()  # an obstacle is the only thing to say
            say(f"the program runs on virtual time through the adapter for {name}")
            for warning in adapter.warnings(command.arguments):
                say(f"warning: {warning}")
            return wrapped
    return command


def _if_needed(
    command: Command, wrapped: AdaptedCommand, say: Callable[[str], object]
) -> Command | None:
    """Return the adapted command if the program needs it.

    A program that fails both ways gets no adapter, so that the run reports its own mistake.
    """
    try:
        if _sends_done(command, OPT_IN_S):
            return None
        is_refused = False
        try:
            if (last := _adapters_last_done(wrapped)) is not None:
                return replace(wrapped, polls=last.msg_id == _POLLING_ID)
        except ObstacleError, NotOptedInError:
            is_refused = True
        say(
            f"waiting up to {command.init_timeout_s:g} s to see whether the program opts in by itself"
        )
        return None if _sends_done(command, math.inf, may_read_on=not is_refused) else wrapped
    except MistakeError as mistake:
        # A strict parser rejects the fields `now` and `seed`, which an adapter removes.
        is_strict = mistake.kind in ("crash", "init") and _answers_init(command, wrapped)
        return wrapped if is_strict else None


def _sends_done(
    command: Command, opt_in_s: float, init: bytes = _INIT, *, may_read_on: bool = True
) -> bool:
    with (
        contextlib.suppress(NotOptedInError),
        _started(command, opt_in_s, may_read_on=may_read_on) as process,
    ):
        process.step(init)
        return True
    return False


def _adapters_last_done(wrapped: Command) -> Done | None:
    """Run until the time limit. Return None if the program sends its own `done`, or fails.

    Raises `ObstacleError` and `NotOptedInError` if the adapter cannot run it.
    """
    with contextlib.suppress(MistakeError), _started(wrapped, variables=_PROBE) as process:
        _, done = process.step(_INIT)
        while done.msg_id in (_PROBE_ID, _POLLING_ID):
            if done.wake is None or done.wake > 1000 * wrapped.init_timeout_s:
                return done
            _, done = process.step(_TICK % done.wake)
    return None


def _answers_init(command: Command, wrapped: Command) -> bool:
    with contextlib.suppress(MistakeError):
        try:
            with _started(wrapped) as process:
                return bool(process.step(_INIT)[0])
        except AdapterError:  # the run must report this, and not the crash without an adapter
            return True
        except ObstacleError:  # the program is not to blame if it answers as on real time
            plain = _INIT.replace(b',"seed":1', b"").replace(b',"now":0', b"")
            return not _sends_done(command, OPT_IN_S, plain)
    return False


@contextlib.contextmanager
def _started(
    command: Command,
    opt_in_s: float = math.inf,
    variables: Mapping[str, str] | None = None,
    *,
    may_read_on: bool = True,
) -> Iterator[Process]:
    with tempfile.TemporaryDirectory(prefix="raftdeck-sim-") as directory:
        files, mirror = OwnFiles(Path(directory)), Mirror(command, Path(directory))
        variables = {**files.variables, **(variables or {})}
        process = Process(
            command,
            files.path,
            opt_in_s,
            variables=variables,
            mirror=mirror,
            may_read_on=may_read_on,
        )
        try:
            yield process
        finally:
            process.close()
            mirror.deliver()
