"""Makes the old paths of `wal.common.moved` work, without a file for each.

An old module path gives the very module that the new path gives, so classes, patches and pickles agree.
An old name is found by a `__getattr__` that its former module gets when it is imported. Nothing is
imported before somebody asks for it, except for the adapters of a module.
"""

from __future__ import annotations

import sys
from functools import cache, partial, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from wal.common.moved import ADAPTED, MOVED

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from types import CodeType, ModuleType


class Redirects:
    """An import finder for a table of moves. It must be first: an old package has the new one's `__path__`."""

    def __init__(self, table: Mapping[str, str], adapted: Mapping[str, str] | None = None) -> None:
        self._modules = {
            old: new for old, new in table.items() if ":" not in old and not _is_in(new, old)
        }
        self._roots: set[str] = set()
        self._names: dict[str, dict[str, str]] = {}
        """By present module: its old attributes, and where each is. "*" stands for all others."""
        parents: set[str] = set()
        resolve = cache(self.resolve)  # many rows name the same module
        for old, new in table.items():
            module, _, name = old.partition(":")
            self._roots.add(module.partition(".")[0])
            target = f"{new}:{name}" if name and ":" not in new else new
            if not name and _is_in(new, old):
                name = "*"
            elif not name:
                module, _, name = old.rpartition(".")
                parents.add(module)
            self._names.setdefault(resolve(module), {})[name] = target
        for parent in parents:  # a package that has only lost its modules
            above, _, name = parent.rpartition(".")
            self._names.setdefault(self.resolve(above), {}).setdefault(name, parent)
        self._adapters: dict[str, list[tuple[str, str]]] = {}
        """By present module: its names that need an adapter, and the path of each adapter."""
        for place, adapter in (adapted or {}).items():
            module, _, name = place.partition(":")
            self._adapters.setdefault(self.resolve(module), []).append((name, adapter))

    def resolve(self, path: str) -> str:
        """Return the present path of a module."""
        for _ in range(len(self._modules) + 1):
            prefix = path
            while prefix and prefix not in self._modules:
                prefix = prefix.rpartition(".")[0]
            if not prefix:
                return path
            path = self._modules[prefix] + path[len(prefix) :]
        raise ImportError(f"the rows of wal.common.moved form a circle at {path}")

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find an old path, or a present module that has old names. None for all others."""
        if path is None or name.partition(".")[0] not in self._roots:
            return None
        if (new := self.resolve(name)) != name:
            return _alias(name, new)
        package, _, last = name.rpartition(".")
        if last == "__main__" and (part := self._names.get(package, {}).get("*")):
            return PathFinder.find_spec(name, path) or _alias(name, self.resolve(part))
        if name not in self._names and name not in self._adapters:
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and spec.origin is not None:
            spec.loader = _WithOldNames(name, spec.origin, self)
        else:
            return ModuleSpec(name, _Emptied(self), is_package=True)  # type: ignore[arg-type]  # importlib.abc is slow to import
        return spec

    def add_old_names(self, module: ModuleType) -> None:
        """Give a module a `__getattr__` for its old names. Its own `__getattr__` gets the others."""
        for name, adapter in self._adapters.get(module.__name__, ()):
            home, _, function = adapter.partition(":")
            getattr(import_module(home), function)(getattr(module, name))
        names = self._names.get(module.__name__)
        own = vars(module).get("__getattr__")
        if not names:
            return
        for old, new in sorted(names.items(), key=lambda row: "(" not in row[0]):
            if "(" in old:
                function, _, keyword = old[:-1].partition("(")
                _rename_keyword(module, function, keyword, new[:-1].partition("(")[2])
            elif "." in old and "." not in new.partition(":")[2]:
                owner, _, member = old.partition(".")
                setattr(getattr(module, owner), member, property(partial(_call, new)))
            elif "." in old:
                owner, _, member = old.partition(".")
                _rename(getattr(module, owner), member, new.rpartition(".")[2])

        def find(name: str) -> Any:
            if not name.startswith("__"):
                if name in names:
                    path, _, attribute = names[name].partition(":")
                    found = import_module(path)
                    return getattr(found, attribute) if attribute else found
                # `from package import submodule` asks here first, maybe while the part is imported.
                if "*" in names and not find_spec(f"{module.__name__}.{name}"):
                    part = import_module(names["*"])
                    if hasattr(part, name):
                        return getattr(part, name)
            if own is not None:
                return own(name)
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

        vars(module)["__getattr__"] = find
        if "__file__" not in vars(module):  # it has only old names; this is for `import *`
            vars(module)["__all__"] = [old for old, new in names.items() if ":" in new]


def _call(function: str, instance: object) -> object:
    path, _, name = function.partition(":")
    return getattr(import_module(path), name)(instance)


def _rename(cls: type, old: str, new: str) -> None:
    member = getattr(cls, new, None)
    if callable(member) or isinstance(member, cls):
        # Taken from the dictionary, a static method stays static.
        member = next((vars(base)[new] for base in cls.__mro__ if new in vars(base)), member)
    else:
        member = property(attrgetter(new), lambda self, value: setattr(self, new, value))
    setattr(cls, old, member)


def _rename_keyword(module: ModuleType, path: str, old: str, new: str) -> None:
    """Wrap a function, a method or a constructor, so that it also takes a keyword by its old name."""
    if isinstance(found := attrgetter(path)(module), type):
        path += ".__new__" if issubclass(found, tuple) else ".__init__"
    function = attrgetter(path)(module)

    @wraps(function)
    def either(*given: Any, **named: Any) -> Any:
        if old in named and new not in named:
            named[new] = named.pop(old)
        return function(*given, **named)

    vars(either)["_old_keywords"] = {**getattr(function, "_old_keywords", {}), old: new}
    owner, _, name = path.rpartition(".")
    setattr(getattr(module, owner) if owner else module, name, either)


def _is_in(path: str, package: str) -> bool:
    return path.startswith(f"{package}.")


def _alias(old: str, new: str) -> ModuleSpec | None:
    found = find_spec(new)
    if found is None:
        return None
    spec = ModuleSpec(old, _Alias(found), origin=found.origin)  # type: ignore[arg-type]  # importlib.abc is slow to import
    spec.submodule_search_locations = found.submodule_search_locations
    return spec


class _Alias:
    """Loads an old path: as the new module for `import`, and as its code for `python -m`."""

    def __init__(self, new: ModuleSpec) -> None:
        self._new = new

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._new.name)

    def get_code(self, name: str) -> CodeType | None:
        assert self._new.origin is not None
        return SourceFileLoader(self._new.name, self._new.origin).get_code(self._new.name)


class _WithOldNames(SourceFileLoader):
    """Loads a module as usual, and adds its old names."""

    def __init__(self, name: str, path: str, redirects: Redirects) -> None:
        super().__init__(name, path)
        self._redirects = redirects

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        self._redirects.add_old_names(module)


class _Emptied:
    """Loads a module or a package that no longer exists, because its contents have moved."""

    def __init__(self, redirects: Redirects) -> None:
        self._redirects = redirects

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        self._redirects.add_old_names(module)


REDIRECTS: Final = Redirects(MOVED, ADAPTED)
sys.meta_path.insert(0, REDIRECTS)


def keep_old_names(package: str) -> None:
    """Make the old paths in a top-level package work. The last line of its `__init__` calls this."""
    REDIRECTS.add_old_names(sys.modules[package])
