"""The public surface as a list of facts, and the check that each of them still holds.

    python -m scripts.surface      add what is new to tests/repo/surface.txt; nothing is ever removed

    verb raftdeck kv put                 option raftdeck kv put --json flag
    arguments raftdeck kv put 2 2        choice raftdeck up --sync fsync
    name wal:Log.append                  call wal:Log.append (self, records, *, context=)
    json kv put k v | revision

Public is what a package exports, what the manual imports, and the modules of `WHOLE_MODULES`.
A fact is checked by trying it, so an alias satisfies it. `scripts.surface_json` has the JSON fields.
"""

from __future__ import annotations

import ast
import contextlib
import inspect
import re
import sys
from collections.abc import Iterable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import click

ROOT: Final = Path(__file__).resolve().parents[1]
LIST: Final = ROOT / "tests" / "repo" / "surface.txt"
PACKAGES: Final = ("raftdeck", "cluster", "node", "wal", "dashboard")
WHOLE_MODULES: Final = (
    "cluster.client.types", "cluster.view.frames", "wal.cwal.reader", "wal.cwal.writer",
)  # fmt: skip
"""The manual describes these, or public functions return their classes."""
_IMPORT: Final = re.compile(rf"from ((?:{'|'.join(PACKAGES)})[\w.]*) import (\w+(?:, \w+)*)")
_MANY: Final = 99
_P: Final = inspect.Parameter
_POSITIONAL: Final = (_P.POSITIONAL_ONLY, _P.POSITIONAL_OR_KEYWORD)


# --- listing --------------------------------------------------------------------------


def command_facts(command: click.Command, path: str = "raftdeck") -> Iterator[str]:
    """Yield the facts of a command and of all below it."""
    yield f"verb {path}"
    for option in command.params:
        if isinstance(option, click.Option):
            for flag in (*option.opts, *option.secondary_opts):
                yield f"option {path} {flag} {_kind(option)}"
            for choice in getattr(option.type, "choices", ()):
                yield f"choice {path} {option.opts[-1]} {choice}"
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            assert below is not None
            yield from command_facts(below, f"{path} {name}")
    else:
        yield "arguments {} {} {}".format(path, *_arity(command))


def _kind(option: click.Option) -> str:
    return "flag" if option.is_flag or option.count else "value"


def _arity(command: click.Command) -> tuple[int, int]:
    arguments = [x for x in command.params if isinstance(x, click.Argument)]
    least = sum(abs(x.nargs) for x in arguments if x.required)
    return least, min(_MANY, sum(_MANY if x.nargs < 0 else x.nargs for x in arguments))


def public_names(root: Path, modules: Iterable[str]) -> set[str]:
    """Return "module:name" for what these modules export, and for what the manual in `root` imports."""
    names = set()
    for path in modules:
        module = import_module(path)
        own = [
            n for n, x in vars(module).items() if getattr(x, "__module__", "") == module.__name__
        ]
        exported = getattr(module, "__all__", None) or [n for n in own if n[0] != "_"]
        names |= {f"{path}:{name}" for name in exported}
    for page in (root / "README.md", *(root / "docs").rglob("*.md")):
        if "contributing" not in page.parts:
            for path, imported in _IMPORT.findall(page.read_text(encoding="utf-8")):
                names |= {f"{path}:{name}" for name in imported.split(", ")}
    return names


def name_facts(names: Iterable[str]) -> Iterator[str]:
    """Yield the facts of public names, and of the members of those that are classes."""
    for name in names:
        thing = resolve(name)
        yield _fact(name, thing)
        if inspect.isclass(thing):
            for member in _members(thing):
                yield _fact(f"{name}.{member}", getattr(thing, member, None))


def _is_ours(thing: object) -> bool:
    return str(getattr(thing, "__module__", "")).partition(".")[0] in PACKAGES


def _members(cls: type) -> set[str]:
    """Return the public attributes, also those that only `__init__` sets."""
    names = set(getattr(cls, "__members__", ()))
    for base in filter(_is_ours, cls.__mro__):
        names |= {*vars(base), *inspect.get_annotations(base)}
        if _is_ours(init := vars(base).get("__init__")) and inspect.isfunction(init):
            with contextlib.suppress(OSError):  # a generated method has no source
                tree = ast.parse(f"if True:\n{inspect.getsource(init)}")
                names |= {
                    x.attr for x in ast.walk(tree)
                    if isinstance(x, ast.Attribute) and isinstance(x.ctx, ast.Store)
                    and ast.unparse(x.value) == "self"
                }  # fmt: skip
    return {name for name in names if name[0] != "_"}


def _fact(name: str, thing: Any) -> str:
    signature = _signature(thing)
    if signature is None:
        return f"name {name}"
    words = []
    for x in signature.parameters.values():
        if x.kind is _P.KEYWORD_ONLY and "*" not in words:
            words.append("*")
        if x.kind not in (_P.VAR_POSITIONAL, _P.VAR_KEYWORD):
            words.append(x.name + ("" if x.default is _P.empty else "="))
    return f"call {name} ({', '.join(words)})"


def _signature(thing: Any) -> inspect.Signature | None:
    if not (inspect.isclass(thing) or inspect.isroutine(thing)) or not _is_ours(thing):
        return None
    if hasattr(thing, "__members__"):  # an enumeration: its signature is Python's
        return None
    try:
        return inspect.signature(thing)
    except ValueError:  # an exception without an `__init__`
        return None


def resolve(name: str) -> Any:
    """Return the object of "module:name.member". None for an attribute that only instances have."""
    path, _, dotted = name.partition(":")
    first, _, member = dotted.partition(".")
    thing = getattr(import_module(path), first)
    if not member:
        return thing
    return (
        getattr(thing, member) if hasattr(thing, member) or member not in _members(thing) else None
    )


# --- checking -------------------------------------------------------------------------


def broken(facts: Iterable[str], root: click.Command) -> list[str]:
    """Return each fact about commands and names that does not hold, with the reason."""
    problems = []
    calls: dict[Any, list[tuple[str, int]]] = {}
    for fact in facts:
        kind, _, rest = fact.partition(" ")
        try:
            if kind in ("name", "call"):
                name, _, parameters = rest.partition(" ")
                thing = resolve(name)
                if kind == "call":
                    count = _check_call(thing, parameters)
                    calls.setdefault(thing, []).append((fact, count))
            elif kind != "json":
                _check_command(root, kind, rest.split()[1:])
        except (ImportError, AttributeError, TypeError, LookupError, click.UsageError) as error:
            problems.append(f"{fact}: {error}")
    for thing, listed in calls.items():
        if new := _positional(inspect.signature(thing))[max(count for _, count in listed) :]:
            problems.append(f"{listed[0][0]}: make the new parameter {new[0]!r} keyword-only")
    return problems


def _positional(signature: inspect.Signature) -> list[str]:
    return [x.name for x in signature.parameters.values() if x.kind in _POSITIONAL]


def _check_call(thing: Any, parameters: str) -> int:
    """Raise TypeError unless every call of this shape keeps its meaning. Return how many are positional."""
    before, _, after = parameters.strip("()").partition("*")
    words = re.findall(r"\w+=?", before)
    positional = [word.rstrip("=") for word in words]
    signature = inspect.signature(thing)
    if tuple(positional) == vars(thing).get("_old_order"):  # see `wal.common.compat.also_takes`
        return 0
    if (today := _positional(signature))[: len(positional)] != positional:
        raise TypeError(f"the positional parameters are now ({', '.join(today)})")
    keywords = re.findall(r"\w+=?", after)
    signature.bind(*positional, **{word.rstrip("="): None for word in keywords})
    signature.bind(
        *(word for word in words if word[-1] != "="),
        **{word: None for word in keywords if word[-1] != "="},
    )
    return len(positional)


def _check_command(root: click.Command, kind: str, words: list[str]) -> None:
    path, (first, second) = (words, ("", "")) if kind == "verb" else (words[:-2], words[-2:])
    command = root
    for word in path:
        below = None
        if isinstance(command, click.Group):
            below = command.get_command(click.Context(command), word)
        if below is None:
            raise LookupError(f"no verb {word!r}")
        command = below
    if isinstance(default := getattr(command, "default", None), click.Command):
        command = default  # the group was a verb in a release
    if kind == "arguments":
        least, most = _arity(command)
        if least > int(first) or most < int(second):
            raise LookupError(f"it now takes {least} to {most} arguments")
    elif kind != "verb":
        options = [x for x in command.params if isinstance(x, click.Option)]
        option = next((x for x in options if first in (*x.opts, *x.secondary_opts)), None)
        if option is None:
            raise LookupError("no such option")
        if kind == "choice":
            option.type.convert(second, option, None)
        elif _kind(option) != second:
            raise LookupError(f"it is now a {_kind(option)}")


def listed() -> list[str]:
    """Return the committed facts."""
    return LIST.read_text(encoding="utf-8").splitlines()


def main() -> int:
    """Extend the list, unless a fact of it is broken."""
    from dashboard.cli.main import main as run
    from dashboard.cli.main import raftdeck
    from scripts.surface_json import json_facts

    old = listed()
    if problems := broken(old, raftdeck):
        print("\n".join(problems), file=sys.stderr)
        return 1
    names = public_names(ROOT, ("raftdeck", "cluster", "wal", *WHOLE_MODULES))
    facts = {*old, *command_facts(raftdeck), *name_facts(names), *json_facts(run)}
    LIST.write_text("".join(f"{fact}\n" for fact in sorted(facts)), encoding="utf-8")
    print(f"{LIST.relative_to(ROOT)}: {len(facts) - len(old)} facts added")
    return 0


if __name__ == "__main__":
    sys.exit(main())
