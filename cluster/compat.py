"""What earlier releases of `cluster` offered, as thin aliases. Old module paths are in `wal.moved`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import wraps
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from cluster.actions import ActionResult

_Class = TypeVar("_Class", bound=type)

OLD_SPEC_ORDER: Final = (
    "name", "data_dir", "nodes", "groups", "cluster_id", "heartbeat_ms", "election_ms_min",
    "election_ms_max", "wal", "compression", "retain_bytes", "retain_s", "power_loss", "recovery", "seed",
    "stop_timeout_ms", "recording_bytes", "entry_module", "entry_paths", "entry_options",
)  # fmt: skip


def takes_old_spec_order(spec_class: _Class) -> _Class:
    """Let `ClusterSpec` take positional arguments in the order of either release.

    The fourth tells them apart: `groups` is a number, and `members` is a tuple.
    """
    init = vars(spec_class)["__init__"]

    @wraps(init)
    def either_order(self: object, *given: Any, **named: Any) -> None:
        fourth = OLD_SPEC_ORDER.index("groups")
        if len(given) <= fourth or isinstance(given[fourth], tuple | list):
            init(self, *given, **named)
        elif len(given) > len(OLD_SPEC_ORDER):
            raise TypeError(f"ClusterSpec takes at most {len(OLD_SPEC_ORDER)} positional arguments")
        else:
            init(self, **dict(zip(OLD_SPEC_ORDER, given, strict=False)), **named)

    spec_class.__init__ = either_order  # type: ignore[misc]  # wraps the generated method
    return spec_class


class OldNodeVerbs:
    """A base of `LocalCluster`: `cluster.kill(…)` for `cluster.node.kill(…)`, and so on."""

    if TYPE_CHECKING:

        def act(
            self, verb: str, selector: str, *, seed: int | None = None, **options: int | str
        ) -> ActionResult:
            """See `LocalCluster.act`."""

    def kill(self, selector: str, seed: int | None = None) -> ActionResult:
        """Do `node.kill`."""
        return self.act("kill", selector, seed=seed)

    def stop(self, selector: str, seed: int | None = None) -> ActionResult:
        """Do `node.stop`."""
        return self.act("stop", selector, seed=seed)

    def start(self, selector: str, seed: int | None = None) -> ActionResult:
        """Do `node.start`."""
        return self.act("start", selector, seed=seed)

    def restart(self, selector: str, seed: int | None = None) -> ActionResult:
        """Do `node.restart`."""
        return self.act("restart", selector, seed=seed)

    def pause(self, selector: str, seed: int | None = None) -> ActionResult:
        """Do `node.pause`."""
        return self.act("pause", selector, seed=seed)

    def resume(self, selector: str, seed: int | None = None) -> ActionResult:
        """Do `node.resume`."""
        return self.act("resume", selector, seed=seed)


class OldDiskCall:
    """A base of `LocalCluster.disk`: `cluster.disk("full", "n2")` for `cluster.disk.full("n2")`."""

    _act: Callable[..., ActionResult]

    def __call__(
        self,
        fault: str,
        selector: str,
        seed: int | None = None,
        options: Mapping[str, int | str] | None = None,
    ) -> ActionResult:
        """Cause the disk fault with this name."""
        return self._act(f"disk-{fault}", selector, seed=seed, **(options or {}))
