"""Checks the arguments of the supervisor's control verbs. A wrong one raises `UsageError`."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from cluster.common.exits import UsageError

ARGUMENT_LENGTH_MAX: Final = 1_024
"""Longest action or selector: four times the longest valid selector."""
STEP_LENGTH_MAX: Final = 80
"""Longest name of a scenario's step."""


@dataclass(frozen=True, slots=True)
class ActionRequest:
    """A verb, a selector of nodes, and options. `step` is the scenario's step that asked for it."""

    action: str
    selector: str
    seed: int | None = None
    step: str = ""
    options: Mapping[str, Any] = field(default_factory=dict)
    caller: int = field(default=0, kw_only=True)
    """The pid of the process that asked. It may follow and stop its rolling restart."""
    turn: str = field(default="", kw_only=True)
    """The place of this restart in a rolling restart: "2 of 5"."""


def integer(args: Mapping[str, Any], name: str, default: int | None) -> int | None:
    """Return a whole number, or the default."""
    value = args.get(name, default)
    if value is not None and type(value) is not int:
        # Its value is not quoted, because nested lists could be too deep for that.
        raise UsageError(f"{name}: expected an integer, got {type(value).__name__}")
    return value


def text(args: Mapping[str, Any], name: str) -> str:
    """Return a text that is not too long."""
    value = args.get(name)
    if type(value) is not str or len(value) > ARGUMENT_LENGTH_MAX:
        raise UsageError(f"{name}: expected a string of at most {ARGUMENT_LENGTH_MAX} characters")
    return value


def step(args: Mapping[str, Any]) -> str:
    """Return the scenario's step that a request names as its cause; "" for a person's request."""
    step = args.get("step", "")
    if not isinstance(step, str) or len(step) > STEP_LENGTH_MAX:
        raise UsageError(f"step: expected a string of at most {STEP_LENGTH_MAX} characters")
    return step


def options(args: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of a verb. The verb itself checks their values."""
    options = args.get("options", {})
    if not isinstance(options, dict) or not all(isinstance(name, str) for name in options):
        raise UsageError("options: expected a map with string keys")
    return options
