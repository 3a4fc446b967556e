"""The workloads: which requests clients send, and how they appear in the history.

A workload is one file in `built_in/` or `guest/`, for raftdeck's own nodes or for a user's program. The file's
name is the workload's name, with "_" for "-". It defines one subclass of `base.Workload`.

* `store`, `requests`: what the workloads in `built_in/` share
* `messages`, `keys`, `simple`: what those in `guest/` share; `verdicts` and `remedies` judge their histories
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from cluster.chaos.workloads.base import Workload


class Catalog(Mapping[str, "type[Workload]"]):
    """The workloads in some folders, by name. A file is imported only when its class is needed."""

    def __init__(self, *folders: str) -> None:
        self._modules = {
            path.stem.replace("_", "-"): f"{__name__}.{folder}.{path.stem}"
            for folder in folders
            for path in sorted(Path(__file__).with_name(folder).glob("[a-z]*.py"))
        }

    def __getitem__(self, name: str) -> type[Workload]:
        module = import_module(self._modules[name])
        found = [
            one
            for one in vars(module).values()
            if hasattr(one, "operate") and one.__module__ == module.__name__
        ]
        assert len(found) == 1, f"{module.__file__} must define exactly one workload"
        workload: type[Workload] = found[0]
        return workload

    def __contains__(self, name: object) -> bool:
        return name in self._modules

    def __iter__(self) -> Iterator[str]:
        return iter(self._modules)

    def __len__(self) -> int:
        return len(self._modules)


BUILT_IN_WORKLOADS: Final = Catalog("built_in")
GUEST_WORKLOADS: Final = Catalog("guest")
WORKLOADS: Final = Catalog("built_in", "guest")
