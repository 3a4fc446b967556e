"""The exports of `raftdeck` as griffe reads them from the source, and the types that they mention."""

import builtins
import re
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final

import griffe

from dashboard.public._exports import HOMES
from scripts.python_reference.internal import INTERNAL

ROOT: Final = Path(__file__).resolve().parents[2]
PACKAGES: Final = ("wal", "node", "cluster")
_SPECIAL_METHODS: Final = ("__call__", "__iter__", "__aiter__")
_ERROR: Final = re.compile(r"\b[A-Z]\w+Error\b")

Annotation = griffe.Expr | str | None


@cache
def _module(name: str) -> griffe.Module:
    """Read one module. Loading whole packages would take five times as long."""
    stem = ROOT.joinpath(*name.split("."))
    path = stem / "__init__.py" if (stem / "__init__.py").is_file() else stem.with_suffix(".py")
    code, lines = path.read_text("utf-8"), griffe.LinesCollection()
    lines[path] = code.splitlines()
    return griffe.visit(
        name, path, code, lines_collection=lines, modules_collection=griffe.ModulesCollection()
    )


def find(path: str) -> griffe.Object | None:
    """Return the definition behind a dotted path; None if it belongs to Python or a library."""
    if "[" in path:  # a type parameter
        return None
    module, _, name = path.rpartition(".")
    if module.partition(".")[0] not in PACKAGES or name in vars(
        builtins
    ):  # `Client.range` hides `range`
        return None
    thing = _module("wal.exports" if module == "wal" else module).members[name]
    return find(thing.target_path) if isinstance(thing, griffe.Alias) else thing


def constructor(cls: griffe.Object) -> griffe.Function | None:
    """Return the `__init__` that users call. The fields of a dataclass stand for its own."""
    if "__init__" in _internal(cls) or cls.name.endswith("Error"):
        return None
    inits = [owner.members.get("__init__") for owner in _lineage(cls)]
    return next((x for x in inits if isinstance(x, griffe.Function)), None)


def _lineage(cls: griffe.Object | None) -> list[griffe.Class]:
    """Return a class, and those of its ancestors that are ours."""
    if not isinstance(cls, griffe.Class):
        return []
    bases = [find(base.canonical_path) for base in cls.bases if isinstance(base, griffe.Expr)]
    return [cls, *(ancestor for base in bases for ancestor in _lineage(base))]


def _internal(cls: griffe.Object) -> set[str]:
    return {name for base in _lineage(cls) for name in INTERNAL.get(base.name, "").split()}


def type_of(attribute: griffe.Attribute) -> Annotation:
    """Return the declared type, or the one that follows from `self.x = Class()` or `self.x = parameter`."""
    value, owner = attribute.value, attribute.parent
    if attribute.annotation is not None or not isinstance(owner, griffe.Class):
        return attribute.annotation
    if isinstance(value, griffe.ExprCall) and str(value.function)[0].isupper():
        return value.function
    init = owner.members.get("__init__")
    if isinstance(init, griffe.Function) and str(value) in init.parameters:
        return init.parameters[str(value)].annotation
    return None


class Interface:
    """A set of exports. `homes` has the module of each, and its name there."""

    def __init__(self, homes: Mapping[str, tuple[str, str]] = HOMES) -> None:
        self.exports = {
            name: thing for name, home in homes.items() if (thing := find(".".join(home)))
        }
        self._names = {thing.path: name for name, thing in self.exports.items()}

    def bases(self, cls: griffe.Object) -> list[str]:
        """Return the exported classes from which a class inherits, the nearest first."""
        return [self._names[x.path] for x in _lineage(cls)[1:] if x.path in self._names]

    def members(self, cls: griffe.Object) -> list[griffe.Object]:
        """Return the public members in the order of the source, without those of an exported base."""
        hidden = _internal(cls)
        elsewhere = {x.path for base in self.bases(cls) for x in _lineage(self.exports[base])}
        found: dict[str, griffe.Object] = {}
        for owner in _lineage(cls):
            own = {} if owner.path in elsewhere else owner.members
            for name, member in sorted(own.items(), key=lambda item: item[1].lineno or 0):
                is_public = (name[0] != "_" or name in _SPECIAL_METHODS) and name not in hidden
                if is_public and isinstance(member, griffe.Object):
                    found.setdefault(name, member)
        return list(found.values())

    def spell(self, annotation: Annotation) -> str:
        """Return a type as a user writes it: with exported names, and with other aliases expanded."""
        return "".join(
            part if isinstance(part, str) else self._names.get(part.path, part.name)
            for part in self._parts(annotation)
        )

    def _parts(self, annotation: Annotation) -> Iterator[str | griffe.Object]:
        if annotation is None or isinstance(annotation, str):
            yield annotation or ""
        elif isinstance(annotation, griffe.ExprSubscript) and str(annotation.left) == "Annotated":
            arguments: Any = annotation.slice
            yield from self._parts(arguments.elements[0])
        elif not isinstance(annotation, griffe.ExprName | griffe.ExprAttribute):
            for inner in annotation.iterate(flat=False):
                yield from self._parts(inner)
        elif (thing := find(annotation.canonical_path)) is None:
            yield str(annotation)
        elif thing.path in self._names or not isinstance(thing, griffe.Attribute):
            yield thing
        elif isinstance(thing.value, griffe.ExprCall):
            yield thing if str(thing.value.function) == "NewType" else thing.name
        else:
            yield from self._parts(thing.value)

    def _described(self, thing: griffe.Object) -> list[griffe.Object]:
        init = constructor(thing) if thing.is_class else None
        return [thing, *([init] if init else []), *self.members(thing)]

    def _types(self, thing: griffe.Object) -> Iterator[griffe.Object]:
        annotations: list[Annotation] = []
        if isinstance(thing, griffe.Function):
            annotations = [*(x.annotation for x in thing.parameters), thing.returns]
        elif isinstance(thing, griffe.Attribute):
            annotations = [type_of(thing) or (thing.value if is_type_alias(thing) else None)]
        for annotation in annotations:
            yield from (part for part in self._parts(annotation) if not isinstance(part, str))

    def mentioned(self, name: str) -> list[str]:
        """Return the other exports in the signatures of an export."""
        paths = {x.path for part in self._described(self.exports[name]) for x in self._types(part)}
        return sorted({self._names[path] for path in paths & self._names.keys()} - {name})

    def missing(self) -> Iterator[tuple[str, str]]:
        """Yield each public name with a type that it takes, returns or raises, and that is not exported."""
        for name, export in self.exports.items():
            for thing in self._described(export):
                where = name if thing is export else f"{name}.{thing.name}"
                types = {x.path for x in self._types(thing)} - self._names.keys()
                errors = _errors(thing) - self.exports.keys() - vars(builtins).keys()
                yield from ((where, what) for what in sorted(types | errors))


def is_type_alias(thing: griffe.Attribute) -> bool:
    """Tell whether this is a line such as `Step = Put | Delete`."""
    is_global = isinstance(thing.parent, griffe.Module)
    return is_global and isinstance(thing.value, griffe.ExprBinOp | griffe.ExprSubscript)


def _errors(thing: griffe.Object) -> set[str]:
    """Return the errors that a docstring names, and those that a function raises in its own body."""
    named = _ERROR.findall(thing.docstring.value if thing.docstring else "")
    return {*named, *re.findall(r"\braise (?:\w+\.)*([A-Z]\w+)", thing.source * thing.is_function)}
