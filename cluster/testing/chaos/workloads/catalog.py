"""Finds the workloads by the names of their files. The name of a user's workload is the path of its file."""

import os
from collections.abc import Iterator, Mapping
from importlib import import_module
from pathlib import Path
from typing import Final, override

FOLDERS: Final = ("built_in", "guest")
CLIENT_API: Final = "client"
"""The `workload.api` of the workloads in the folder of this name."""


def is_file(name: object) -> bool:
    """Tell whether the name of a workload is the path of a user's file."""
    return isinstance(name, str) and name.endswith(".py")


def located(name: str, folder: str | Path = ".") -> str:
    """Return a name that means the same workload in every directory. A relative path begins at `folder`."""
    return os.path.abspath(Path(folder, os.path.expanduser(name))) if is_file(name) else name


def short_name(name: str) -> str:
    """Return the name of a workload for a title or a directory."""
    return Path(name).stem if is_file(name) else name


class Catalog[Entry](Mapping[str, Entry]):
    """The workloads in some folders, by name. A file is imported only when its class is needed.

    With the folder `guest`, it also contains every user's file, but does not list those. To look one up
    runs it, and may raise `UsageError`.
    """

    def __init__(self, *folders: str) -> None:
        self._has_files = "guest" in folders
        self._modules = {
            path.stem.replace("_", "-"): f"{__package__}.{folder}.{path.stem}"
            for folder in folders
            for path in sorted(Path(__file__).with_name(folder).glob("[a-z]*.py"))
        }

    @override
    def __getitem__(self, name: str) -> Entry:
        if self._has_files and is_file(name):
            own: Entry = import_module(f"{__package__}.own.sending").workload_of(name)
            return own
        module = import_module(self._modules[name])
        found = [
            one
            for one in vars(module).values()
            if hasattr(one, "operate") and one.__module__ == module.__name__
        ]
        assert len(found) == 1, f"{module.__file__} must define exactly one workload"
        workload: Entry = found[0]
        return workload

    @override
    def __contains__(self, name: object) -> bool:
        return name in self._modules or (self._has_files and is_file(name))

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._modules)

    @override
    def __len__(self) -> int:
        return len(self._modules)
