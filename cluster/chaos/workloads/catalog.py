"""Finds the workloads by the names of their files."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from importlib import import_module
from pathlib import Path
from typing import Final, TypeVar

_Class = TypeVar("_Class")
FOLDERS: Final = ("built_in", "guest")


class Catalog(Mapping[str, _Class]):
    """The workloads in some folders, by name. A file is imported only when its class is needed."""

    def __init__(self, *folders: str) -> None:
        self._modules = {
            path.stem.replace("_", "-"): f"{__package__}.{folder}.{path.stem}"
            for folder in folders
            for path in sorted(Path(__file__).with_name(folder).glob("[a-z]*.py"))
        }

    def __getitem__(self, name: str) -> _Class:
        module = import_module(self._modules[name])
        found = [
            one
            for one in vars(module).values()
            if hasattr(one, "operate") and one.__module__ == module.__name__
        ]
        assert len(found) == 1, f"{module.__file__} must define exactly one workload"
        workload: _Class = found[0]
        return workload

    def __contains__(self, name: object) -> bool:
        return name in self._modules

    def __iter__(self) -> Iterator[str]:
        return iter(self._modules)

    def __len__(self) -> int:
        return len(self._modules)
