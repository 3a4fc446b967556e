"""Refuses what this operating system cannot do."""

from cluster.common.exits import UnfitEnvironmentError
from node.system.features import refusal


def require(feature: str, what: str = "") -> None:
    """Raise `UnfitEnvironmentError` if this system lacks one of `FEATURES`. `what` names the command."""
    if reason := refusal(feature, what):
        raise UnfitEnvironmentError(reason)
