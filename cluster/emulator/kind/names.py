"""Loads a kind of node by its name. A *kind* declares what the nodes run, and which faults and settings work.

Files and frames store only that name, never the path of a module, so a data directory cannot choose code to run.
"""

import re
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Final, Protocol

from cluster import plugins
from cluster.common.exits import UsageError
from cluster.emulator.kind.protocol import NodeKind

PLUGIN_PREFIX: Final = "raftdeck_kind_"
"""A kind that does not come with raftdeck is an installed module whose name begins with this."""


class Labels(Protocol):
    """The fields that name the kind in settings and frames."""

    @property
    def guests(self) -> bool:
        """Whether the nodes run a user's program."""

    @property
    def server(self) -> str:
        """The name of the real server that the nodes run."""

    @property
    def kind_name(self) -> str:
        """The name of any other kind."""


def import_kind(name: str) -> ModuleType:
    """Import the module that declares the kind with this name. Raises `UsageError`."""
    if not re.fullmatch(r"[a-z][a-z0-9_]{0,31}", name):
        raise UsageError(f"{name!r:.40} is not the name of a kind of node")
    # A kind that does not come with raftdeck is a plugin, which is found by its prefix.
    module = plugins.KINDS.get(name, PLUGIN_PREFIX + name)
    try:
        return import_module(module)
    except ModuleNotFoundError as error:
        if error.name != module:  # the kind exists, but one of its imports is missing
            raise
        raise UsageError(
            f"there is no kind of node {name!r}; install the module {module}, or add its folder to PYTHONPATH"
        ) from None


@cache
def load_kind(name: str) -> NodeKind:
    """Import the kind with this name, and check that its declaration is consistent. Raises `UsageError`."""
    module = import_kind(name)
    kind = getattr(module, "KIND", None)
    if not isinstance(kind, NodeKind) or kind.name != name:
        raise UsageError(
            f"the module {module.__name__} must define KIND = NodeKind(name={name!r}, ...)"
        )
    power_loss_verbs = kind.verbs & kind.needs_power_loss
    if power_loss_verbs and "power_loss" not in kind.settings:
        raise UsageError(
            f"the module {module.__name__} declares verbs that need power-loss mode, such as {min(power_loss_verbs)};"
            ' add "power_loss" to the settings of its KIND'
        )
    return kind


def kind_of(labels: Labels) -> NodeKind:
    """Return the kind of node that a cluster's settings or status name. Raises `UsageError`."""
    if labels.kind_name:
        return load_kind(labels.kind_name)
    if labels.server:
        return load_kind("server")
    if labels.guests:  # the nodes run a user's program
        return load_kind("program")
    return load_kind("built_in")


def shipped_kinds() -> list[NodeKind]:
    """Return the kinds that come with raftdeck."""
    return [load_kind(name) for name in plugins.KINDS]


DEFAULT_KIND: Final = load_kind("built_in")
"""The kind of a cluster that names no other."""
