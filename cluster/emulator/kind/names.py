"""Loads a kind of node by its name, and its code when that is needed.

Files and frames store only labels, never the path of a module, so a data directory cannot choose code to run.
"""

import re
from functools import cache
from importlib import import_module
from typing import Any, Final, Protocol

from cluster import plugins
from cluster.common.exits import UnsupportedFaultError, UsageError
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


@cache
def load_kind(name: str) -> NodeKind:
    """Return the kind with this name. Raises `UsageError`."""
    if not re.fullmatch(r"[a-z][a-z0-9_]{0,31}", name):
        raise UsageError(f"{name!r:.40} is not the name of a kind of node")
    module = plugins.KINDS.get(name, PLUGIN_PREFIX + name)
    try:
        kind = getattr(import_module(module), "KIND", None)
    except ModuleNotFoundError as error:
        if error.name != module:
            raise
        raise UsageError(
            f"there is no kind of node {name!r}; install the module {module}, or add its folder to PYTHONPATH"
        ) from None
    if not isinstance(kind, NodeKind) or kind.name != name:
        raise UsageError(f"the module {module} must define KIND = NodeKind(name={name!r}, ...)")
    if (verbs := kind.verbs & kind.needs_power_loss) and "power_loss" not in kind.settings:
        raise UsageError(
            f"the module {module} declares verbs that need power-loss mode, such as {min(verbs)};"
            ' add "power_loss" to the settings of its KIND'
        )
    return kind


def kind_of(labels: Labels) -> NodeKind:
    """Return the kind of a spec or a frame. Raises `UsageError`."""
    usual = "server" if labels.server else "program" if labels.guests else "built_in"
    return load_kind(labels.kind_name or usual)


def shipped_kinds() -> list[NodeKind]:
    """Return the kinds that come with raftdeck."""
    return [load_kind(name) for name in plugins.KINDS]


def load_code(name: str) -> Any:
    """Import what a field of `cluster.emulator.kind.protocol.Code` names."""
    module, _, attribute = name.partition(":")
    return getattr(import_module(module), attribute)


def load_profile(kind: NodeKind) -> Any:
    """Import the `cluster.testing.chaos.profiles.Profile` of a kind. Raises `UnsupportedFaultError` if it has none."""
    if not kind.code.profile:
        raise UnsupportedFaultError(f"tests: {kind.not_offered}")
    return load_code(kind.code.profile)


DEFAULT_KIND: Final = load_kind("built_in")
"""The kind of a cluster that names no other."""
