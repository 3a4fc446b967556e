"""Reads and writes a `tune` command in a scenario: "tune --sync naive --sync-ms 4"."""

from __future__ import annotations

import re
from typing import NamedTuple

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices
from cluster.emulator.kind.names import DEFAULT_KIND
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.knobs.table import KNOBS, Changes, read_changes


class Tune(NamedTuple):
    """The arguments of `LocalCluster.tune`."""

    changes: Changes
    unsafe: bool
    restart: bool


def is_tune(line: str) -> bool:
    """Tell whether a command turns knobs. The other commands of a scenario are faults."""
    return line.removeprefix("raftdeck ").split()[:1] == ["tune"]


def tune_line(changes: Changes) -> str:
    """Return the command for a change, with the confirmations that it needs."""
    words = [f"{KNOBS[name].flag} {KNOBS[name].show(value)}" for name, value in changes.items()]
    if any(KNOBS[name].warning(value) for name, value in changes.items()):
        words.append("--unsafe")
    if any(KNOBS[name].needs_restart for name in changes):
        words.append("--restart")
    return " ".join(["tune", *words])


def parse_tune(line: str, kind: NodeKind = DEFAULT_KIND) -> Tune:
    """Read a line for which `is_tune` holds. Raises `UsageError`."""
    head, *options = re.split(r"\s+(?=--)", line.removeprefix("raftdeck ").strip())
    names = {knob.flag: knob.name for knob in KNOBS.values()}
    given = {}
    for option in (each for each in options if each not in ("--unsafe", "--restart")):
        flag, value = re.split(r"[=\s]", f"{option} ", maxsplit=1)
        if flag not in names:
            raise UsageError(f"tune has no option {flag}{choices(flag, names)}")
        if not (value := value.strip(" \t\"'")):
            raise UsageError(f"tune {flag} needs a value: {KNOBS[names[flag]].values}")
        given[names[flag]] = value
    if head != "tune" or not given:
        raise UsageError("tune needs knobs as options, as in: tune --sync naive --sync-ms 4")
    tune = Tune(read_changes(given, kind), "--unsafe" in options, "--restart" in options)
    for name, new in tune.changes.items():
        if (warning := KNOBS[name].warning(new)) and not tune.unsafe:
            raise UsageError(f"{warning}; confirm it with --unsafe")
    return tune
