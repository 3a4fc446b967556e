"""A recipe's `[cut_off]`: a server that exits on purpose when it loses its peers, and relies on a restart.

The host ends with `NodeExit.DECLARED_EXIT` if the exit code is one of the recipe's. If a fault can have cut the
node off, the supervisor starts a new host in the same turn, so no other operation finds the node down. That host
waits for `restart_s`, and then makes an ordinary later start. Any other exit remains a crash.
"""

import re
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec

from cluster.common.names import NUMBERED
from cluster.emulator.status.events import EXITED, Event


class CutOff(msgspec.Struct, frozen=True):
    """`[cut_off]`."""

    exit_codes: tuple[Annotated[int, msgspec.Meta(ge=-64, le=255)], ...]
    """Below zero: a signal."""
    expect: str = ""
    restart_s: Annotated[float, msgspec.Meta(ge=0, le=10)] = 1
    within_s: Annotated[float, msgspec.Meta(ge=0, le=3_600)] = 15


def check_cut_off(table: CutOff) -> None:
    """Raise ValueError for a mistake."""
    if not table.exit_codes:
        raise ValueError("cut_off.exit_codes: is empty; give the server's codes, as in [1]")
    try:
        re.compile(table.expect)
    except (re.error, OverflowError) as error:
        raise ValueError(f"cut_off.expect: is not a valid regular expression: {error}") from None


def restart_mark(run_dir: Path, node: int) -> Path:
    """Return the file that tells a new host to wait for `restart_s`."""
    return run_dir / f"{NUMBERED(node)}.restart"


def restart_notes(events: Iterable[Event]) -> list[str]:
    """Return what a verdict says about these exits."""
    exits = Counter(event.node for event in events if event.kind == EXITED and event.node)
    counted = ", ".join(f"{NUMBERED(node)} ({exits[node]})" for node in sorted(exits))
    text = f"exited on purpose and restarted, as the recipe's [cut_off] allows: {counted}"
    return [text] if exits else []
