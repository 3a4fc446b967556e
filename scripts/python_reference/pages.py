"""Turns the exports into Markdown: one page for each task, and one section for each name."""

import dataclasses
import re
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from importlib import import_module
from inspect import iscoroutinefunction
from pathlib import Path
from typing import Final

import griffe

from dashboard.public._exports import BY_TASK
from scripts.python_reference.interface import (
    ROOT,
    Annotation,
    Interface,
    constructor,
    find,
    is_type_alias,
    type_of,
)
from scripts.python_reference.topics import CONVENTIONS, OVERVIEW, TOPICS
from scripts.reference import NOTICE, table

DIRECTORY: Final[Path] = ROOT / "docs" / "reference" / "python"
EXAMPLES: Final = ROOT / "docs" / "examples" / "python"
_WIDTH: Final = 100
_LISTED_METHODS_MIN: Final = 8
_NAMES: Final = {
    task: [word.partition("=")[0] for _, words in rows for word in words.split()]
    for task, rows in BY_TASK.items()
}
_TASKS: Final = {name: task for task, names in _NAMES.items() for name in names}
_KIND: Final = griffe.ParameterKind


def pages() -> dict[str, str]:
    """Return the text of each page, by the name of its file."""
    interface = Interface()
    found = {"README": _overview()} | {task: _page(interface, task) for task in BY_TASK}
    return {
        f"{name}.md": "\n\n".join(filter(None, [NOTICE, *paragraphs])).replace(f"({name}.md#", "(#")
        + "\n"
        for name, paragraphs in found.items()
    }


def _overview() -> Iterator[str]:
    yield OVERVIEW
    rows = [(f"[{TOPICS[task].title}]({task}.md)", _links(_NAMES[task][:3])) for task in BY_TASK]
    yield table(["task", "begin with"], rows)
    yield CONVENTIONS
    yield "## All names"
    yield _links(sorted(_TASKS, key=str.lower))


def _page(interface: Interface, task: str) -> Iterator[str]:
    topic = TOPICS[task]
    _, summary, program = (EXAMPLES / topic.example).read_text("utf-8").split('"""', 2)
    yield f"# {topic.title}"
    yield _linked(topic.introduction)
    yield summary
    yield f"```python\n{program.strip()}\n```"
    yield f"On this page of the [Python reference](README.md): {_links(_NAMES[task])}."
    for name in _NAMES[task]:
        yield f"## {name}"
        yield from _section(interface, name)
        if mentioned := interface.mentioned(name):
            yield f"Related types: {_links(mentioned)}."


def _section(interface: Interface, name: str) -> Iterator[str]:
    thing = interface.exports[name]
    if isinstance(thing, griffe.Function):
        yield _signature(interface, f"def {name}", thing)
    elif isinstance(thing, griffe.Attribute) and is_type_alias(thing):
        yield f"`{interface.spell(thing.value)}`"
    elif isinstance(thing, griffe.Attribute) and str(thing.value).startswith("NewType"):
        yield f"`{thing.value}`. Only a type checker tells it from the plain value."
    yield _text(thing)
    if isinstance(thing, griffe.Class):
        yield from _class(interface, name, thing)


def _class(interface: Interface, name: str, cls: griffe.Class) -> Iterator[str]:
    real = getattr(import_module(cls.module.path), cls.name)
    yield " ".join(_traits(real))
    if init := constructor(cls):
        yield _signature(interface, name, init)
        yield _text(init)
    members = interface.members(cls)
    yield from _attributes(interface, real, [x for x in members if isinstance(x, griffe.Attribute)])
    methods = [x for x in members if isinstance(x, griffe.Function)]
    if len(methods) >= _LISTED_METHODS_MIN:
        yield (
            "Methods: " + ", ".join(f"[`{x.name}`](#{name.lower()}{x.name})" for x in methods) + "."
        )
    for method in methods:
        yield f"### `{name}.{method.name}`"
        yield _signature(interface, f"{_prefix(method)}def {method.name}", method)
        yield _text(method)


def _attributes(interface: Interface, cls: type, found: list[griffe.Attribute]) -> Iterator[str]:
    """Yield a table for each kind of attribute."""
    values, fields, properties, coroutines = [], [], [], []
    for one in found:
        name, kind = _code(one.name), _code(interface.spell(type_of(one)))
        if one.name in getattr(cls, "__members__", ()):
            values.append([name, _code(one.value), _line(one)])
        elif "property" in one.labels:
            properties.append([name, kind, _line(one)])
        elif iscoroutinefunction(made := getattr(cls, one.name, None)):
            coroutines.append([name, _linked((made.__doc__ or "").partition("\n")[0])])
        else:
            fields.append([name, kind, *_default_and_meaning(cls, one)])
    yield _table(["member", "value", "meaning"], values)
    yield _table(["attribute", "type", "default", "meaning"], fields)
    yield _table(["property", "type", "meaning"], properties)
    yield _table(["coroutine", "meaning"], coroutines)


def _traits(cls: type) -> Iterator[str]:
    """Yield a sentence on the nearest bases that a user can name, and one on `with`."""
    known = [
        x
        for x in cls.__mro__[1:-1]
        if x.__name__ in _TASKS or x.__module__ == "builtins" or x is Sequence
    ]
    nearest = [x for x in known if not any(x in other.__mro__[1:] for other in known)]
    if nearest:
        yield _linked(f"A subclass of {' and '.join(_code(x.__name__) for x in nearest)}.")
    for method, statement in (("__enter__", "with"), ("__aenter__", "async with")):
        if hasattr(cls, method):
            yield f"`{statement}` closes it at the end of the block."


def _default_and_meaning(cls: type, attribute: griffe.Attribute) -> tuple[str, str]:
    is_default = "class-attribute" in attribute.labels and str(attribute.value) != attribute.name
    shown, meaning = _default(attribute.value) if is_default else "", _line(attribute)
    if not meaning and isinstance(attribute.annotation, griffe.ExprName):
        alias = find(attribute.annotation.canonical_path)
        if isinstance(alias, griffe.Attribute) and str(alias.value).startswith("Literal"):
            meaning = _line(alias)  # it explains the choices
    if isinstance(attribute.value, griffe.ExprCall):
        field = getattr(cls, "__dataclass_fields__", {}).get(attribute.name)
        if field and field.default is not dataclasses.MISSING:
            shown, meaning = repr(field.default), meaning or _linked(field.metadata.get("help", ""))
        elif "field(" in shown:
            factory = re.search(r"default_factory=(\w+)[,)]", shown)
            shown = f"{factory[1]}()" if factory else "..."
    return _code(shown), meaning


def _default(value: Annotation) -> str:
    """Return a default, with the value in place of the name of a constant."""
    if isinstance(value, griffe.ExprName) and re.fullmatch(r"[\w.]+\.\w+", value.canonical_path):
        module, _, name = value.canonical_path.rpartition(".")
        constant = getattr(import_module(module), name)
        return repr(constant) if isinstance(constant, int | float | str | bytes | tuple) else "..."
    return str(value or "")


def _prefix(method: griffe.Function) -> str:
    words = {"classmethod": "@classmethod\n", "staticmethod": "@staticmethod\n", "async": "async "}
    return "".join(text for label, text in words.items() if label in method.labels)


def _signature(interface: Interface, head: str, function: griffe.Function) -> str:
    words: list[str] = []
    for parameter in function.parameters:
        if parameter.kind is _KIND.keyword_only and not any(word[0] == "*" for word in words):
            words.append("*")
        if parameter.name not in ("self", "cls"):
            words.append(_parameter(interface, parameter))
    result = "" if function.name == "__init__" else f" -> {interface.spell(function.returns)}"
    if any(x.callable_path == "contextlib.contextmanager" for x in function.decorators):
        result = result.replace("Iterator", "ContextManager", 1)
    text = f"{head}({', '.join(words)}){result}"
    if len(text.splitlines()[-1]) > _WIDTH:
        text = "\n".join([f"{head}(", *(f"    {word}," for word in words), f"){result}"])
    return f"```pyi\n{text}\n```"


def _parameter(interface: Interface, parameter: griffe.Parameter) -> str:
    text = f"{parameter.name}: {interface.spell(parameter.annotation)}"
    if parameter.kind is _KIND.var_positional:
        return f"*{text}"
    if parameter.kind is _KIND.var_keyword:
        return f"**{text}"
    return f"{text} = {_default(parameter.default)}" if parameter.default else text


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return a table without its empty columns."""
    used = [column for column in range(len(head)) if any(row[column] for row in rows)]
    return table([head[x] for x in used], ([row[x] for x in used] for row in rows)) if rows else ""


def _text(thing: griffe.Object) -> str:
    return "\n\n".join(
        f"```text\n{textwrap.dedent(part)}\n```" if part.startswith("    ") else _linked(part)
        for part in (thing.docstring.value if thing.docstring else "").split("\n\n")
    )


def _line(thing: griffe.Object) -> str:
    return " ".join(_text(thing).split())


def _code(value: object) -> str:
    return f"`{value}`" if value else ""


def _links(names: Iterable[str]) -> str:
    return ", ".join(f"[`{name}`]({_address(name)})" for name in names)


def _address(name: str) -> str:
    return f"{_TASKS[name]}.md#{name.lower()}"


def _linked(text: str) -> str:
    """Make links of the exported classes and constants, and of the paths of the manual's pages."""

    def link(found: re.Match[str]) -> str:
        return f"[{found[0]}]({_address(found[1])})" if found[1] in _TASKS else found[0]

    text = re.sub(
        r"\s\(`(cluster|node|wal)\.[\w.]+`\)", "", text
    )  # a hint for readers of the source
    text = re.sub(r"`([A-Z]\w+)(\.\w+)?`", link, text)
    return re.sub(r"`?\bdocs/([\w/-]+/([\w-]+\.md))`?", r"[\2](../../\1)", text)
