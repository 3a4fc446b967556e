"""What earlier releases of `cluster` offered, as thin aliases. Old module paths are in `wal.common.moved`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from wal.common.compat import also_takes

Result = TypeVar("Result")
"""`ActionResult`, which belongs to a higher floor than this module."""

_SPEC_ORDER: Final = (
    "name", "data_dir", "nodes", "groups", "cluster_id", "heartbeat_ms", "election_ms_min",
    "election_ms_max", "wal", "compression", "retain_bytes", "retain_s", "power_loss", "recovery", "seed",
    "stop_timeout_ms", "recording_bytes", "entry_module", "entry_paths", "entry_options",
)  # fmt: skip
_GROUPS: Final = _SPEC_ORDER.index("groups")
takes_old_spec_order: Final = also_takes(
    _SPEC_ORDER, lambda given: len(given) > _GROUPS and not isinstance(given[_GROUPS], tuple | list)
)
"""The fourth argument of `ClusterSpec` tells the orders apart: `groups` is a number, `members` a tuple."""


def with_old_fields(frame: dict[str, Any]) -> dict[str, Any]:
    """Add the earlier names of fields to an encoded `ClusterFrame` that a user gets as JSON."""
    for node in frame["nodes"]:
        for group in (node.get("snapshot") or {}).get("groups", ()):
            group["resting"] = group["quiescent"]
    return frame


class OldNodeVerbs(Generic[Result]):
    """A base of `LocalCluster`: `cluster.kill(…)` for `cluster.node.kill(…)`, and so on."""

    if TYPE_CHECKING:

        def act(
            self, verb: str, selector: str, *, seed: int | None = None, **options: int | str
        ) -> Result:
            """See `LocalCluster.act`."""

    def kill(self, selector: str, seed: int | None = None) -> Result:
        """Do `node.kill`."""
        return self.act("kill", selector, seed=seed)

    def stop(self, selector: str, seed: int | None = None) -> Result:
        """Do `node.stop`."""
        return self.act("stop", selector, seed=seed)

    def start(self, selector: str, seed: int | None = None) -> Result:
        """Do `node.start`."""
        return self.act("start", selector, seed=seed)

    def restart(self, selector: str, seed: int | None = None) -> Result:
        """Do `node.restart`."""
        return self.act("restart", selector, seed=seed)

    def pause(self, selector: str, seed: int | None = None) -> Result:
        """Do `node.pause`."""
        return self.act("pause", selector, seed=seed)

    def resume(self, selector: str, seed: int | None = None) -> Result:
        """Do `node.resume`."""
        return self.act("resume", selector, seed=seed)


class OldDiskCall(Generic[Result]):
    """A base of `LocalCluster.disk`: `cluster.disk("full", "n2")` for `cluster.disk.full("n2")`."""

    _act: Callable[..., Result]

    def __call__(
        self,
        fault: str,
        selector: str,
        seed: int | None = None,
        options: Mapping[str, int | str] | None = None,
    ) -> Result:
        """Cause the disk fault with this name."""
        return self._act(f"disk-{fault}", selector, seed=seed, **(options or {}))


def release_of(frame: Mapping[str, Any]) -> str:
    """Return the release of a supervisor that does not name it, as none did before 0.7.0, by its encoded frame."""
    if "write_time" in frame:
        snapshots = (x.get("snapshot") or x.get("last_snapshot") for x in frame["nodes"])
        if (snapshot := next(filter(None, snapshots), None)) is None:
            return "0.5.0 or 0.6.0"
        return "0.6.0" if "is_inferred" in snapshot else "0.5.0"
    return "0.3.0 or 0.4.0" if "knobs" in frame else "0.2.0" if "brokers" in frame else "0.1.0"
