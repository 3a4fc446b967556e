"""Finds the test profile of a kind of node. The emulator knows nothing about tests, so a kind does not name it.

A profile is built on all packages of a test, and these packages call it. The imports here therefore point upwards,
and each runs only when it is needed.
"""

from typing import TYPE_CHECKING

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.emulator.kind.names import import_kind
from cluster.emulator.kind.protocol import NodeKind

if TYPE_CHECKING:
    from cluster.testing.chaos.profiles import Profile


def load_profile(kind: NodeKind) -> Profile:
    """Return the profile of a kind. Raises `UnsupportedFaultError` if it has none."""
    match kind.name:
        case "built_in":
            from cluster.testing.kinds.built_in import profile as built_in

            return built_in.PROFILE
        case "program":
            from cluster.testing.kinds.program import profile as program

            return program.PROFILE
        case "server" | "packets":
            from cluster.testing.kinds.server import profile as server

            return server.OF_CLIENT if kind.uses_client else server.PROFILE
        case _:
            return _load_plugin_profile(kind)


def _load_plugin_profile(kind: NodeKind) -> Profile:
    """Call the function `load_profile` in the module of a kind that does not come with raftdeck."""
    from cluster.testing.chaos.profiles import Profile

    module = import_kind(kind.name)
    if not hasattr(module, "load_profile"):
        raise UnsupportedFaultError(f"tests: {kind.not_offered}")
    profile = module.load_profile(kind)
    if not isinstance(profile, Profile):
        raise UsageError(f"load_profile of the module {module.__name__} must return a Profile")
    return profile
