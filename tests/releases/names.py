"""Finds the names without an underscore that a release up to c2ccc13 had, and that a program can no longer use.

    python -m tests.releases.names      lists those that `gone.txt` does not explain

A name is "module", "module:name", "module:Class.member" or "module:function(argument)". "(#)" stands for
the order of the positional arguments, and "(+new)" for an argument that has become required. The releases
are only parsed. Whatever today's source does not show at the same place is tried, so an alias counts.
"""

import ast
import inspect
import io
import re
import tarfile
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import NamedTuple

from tests.releases.history import HERE, ROOT, git
from wal.common.redirect import REDIRECTS

COMMITS = ("b343ef3", "a8dceb0", "01cf2b8", "b5828a6", "a2e4876", "5b2de18", "c2ccc13")
"""The releases that promised their internal names. The list is closed: later ones promise what is documented."""
OF_KINDS = {
    f"cluster.chaos.{x}"
    for x in (
        "planner",
        "request",
        "profiles:Cause",
        "profiles:profile_for",
        "scenario:check_commands",
        "scenario:is_shipped",
    )
}
"""Newer names that a user's kind of node imports, if it has followed the examples of add-a-kind.md."""
OF_COPIES = {"cluster.chaos.rendering", "cluster.chaos.result"}
"""An editable installation has copies of the plugin and of `raftdeck`, which still import these after a pull."""
PACKAGES = ("wal", "node", "cluster", "dashboard")
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


class Call(NamedTuple):
    positional: tuple[str, ...]
    keywords: tuple[str, ...]
    required: frozenset[str]


class Module(NamedTuple):
    names: dict[str, Call | None]
    members: dict[str, dict[str, Call | None]]
    bases: dict[str, list[str]]
    imports: dict[str, tuple[str, str]]


def _statements(body):
    for node in body:
        if isinstance(node, ast.Try):
            yield from _statements(node.body)
        elif not isinstance(node, ast.If):
            yield node
        elif not re.match("TYPE_CHECKING|__name__", ast.unparse(node.test)):
            yield from _statements(node.body)


def _call(function):
    if any(
        re.search("property|setter|click|verb", ast.unparse(x)) for x in function.decorator_list
    ):
        return None
    given = function.args
    positional = [x.arg for x in given.posonlyargs + given.args if x.arg not in ("self", "cls")]
    required = positional[: len(positional) - len(given.defaults)]
    required += [x.arg for x, y in zip(given.kwonlyargs, given.kw_defaults, strict=True) if not y]
    keywords = [x.arg for x in given.args + given.kwonlyargs if x.arg not in ("self", "cls")]
    return Call(tuple(positional), tuple(keywords), frozenset(required))


def _constructor(cls):
    """Return the call of a dataclass, a NamedTuple or a Struct without inherited fields."""
    head = " ".join(map(ast.unparse, cls.bases + cls.keywords or cls.decorator_list))
    if not re.search("dataclass|NamedTuple|Struct", head):
        return None
    positional, keywords, required, by_keyword = [], [], set(), "kw_only" in head
    for field in (x for x in cls.body if isinstance(x, ast.AnnAssign)):
        text = ast.unparse(field)
        by_keyword = by_keyword or "KW_ONLY" in text
        if not re.search("ClassVar|KW_ONLY|init=False", text):
            keywords.append(field.target.id)
            positional += [] if by_keyword or "kw_only" in text else [field.target.id]
            if field.value is None or ("= field(" in text and "default" not in text):
                required.add(field.target.id)
    return Call(tuple(positional), tuple(keywords), frozenset(required))


def _defined(body):
    names = {}
    for node in _statements(body):
        if isinstance(node, _FUNCTIONS):
            names[node.name] = _call(node)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            for target in getattr(node, "targets", None) or [node.target]:
                parts = getattr(target, "elts", [target])
                names |= {x.id: None for x in parts if isinstance(x, ast.Name)}
    return names


def _attributes(cls):
    return {
        x.attr: None
        for x in ast.walk(cls)
        if isinstance(x, ast.Attribute)
        and isinstance(x.ctx, ast.Store)
        and getattr(x.value, "id", "") == "self"
    }


@cache
def _parse(source):
    body = ast.parse(source).body
    module = Module(_defined(body), {}, {}, {})
    for node in _statements(body):
        if isinstance(node, ast.ClassDef):
            module.members[node.name] = members = _attributes(node) | _defined(node.body)
            module.bases[node.name] = [ast.unparse(x).partition("[")[0] for x in node.bases]
            module.names[node.name] = members.get("__init__") or _constructor(node)
        elif isinstance(node, ast.ImportFrom):
            module.imports.update({x.asname or x.name: (node.module, x.name) for x in node.names})
        elif isinstance(node, ast.Assign) and getattr(node.targets[0], "id", "") == "__all__":
            for x in getattr(node.value, "elts", ()):
                if isinstance(x, ast.Constant):
                    module.names.setdefault(x.value)
    return module


def modules_of(sources):
    """Parse files, which are given by their paths."""
    return {
        name.removesuffix("/__init__").replace("/", "."): _parse(source)
        for path, source in sources.items()
        if re.fullmatch(r"[\w/]+", name := path.removesuffix(".py"))
    }


@cache
def released(commit):
    packed = git("archive", commit, *(f"{package}/*.py" for package in PACKAGES))
    with tarfile.open(fileobj=io.BytesIO(packed)) as files:
        return modules_of({x.name: files.extractfile(x).read() for x in files if x.isfile()})


@cache
def _present():
    paths = (path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
    return modules_of({str(x.relative_to(ROOT)): x.read_bytes() for x in paths})


def _members(modules, path, name):
    """Return the members of a class, with those that it inherits from our own classes."""
    if (module := modules.get(path)) is None:
        return {}
    if name not in module.members:
        source = module.imports.get(name, (path, name))
        return _members(modules, *source) if source != (path, name) else {}
    found = {}
    for base in reversed(module.bases[name]):
        found |= _members(modules, path, base)
    return found | module.members[name]


def _lost_arguments(thing, call):
    try:
        parameters = inspect.signature(thing).parameters
    except (TypeError, ValueError):
        return [] if callable(thing) else ["#"]
    if getattr(thing, "_old_order", None) == call.positional:
        return []
    functions = thing, thing.__init__, thing.__new__
    renamed = {x: y for f in functions for x, y in getattr(f, "_old_keywords", {}).items()}
    today = [x for x in parameters.values() if x.name not in ("self", "cls")]
    kinds = {x.kind.name for x in today}
    lost = [x for x in call.keywords if renamed.get(x, x) not in parameters and x[0] != "_"]
    if lost and "VAR_KEYWORD" not in kinds:
        return lost
    positional = [x.name for x in today if x.kind < x.VAR_POSITIONAL]
    pairs = dict(zip(call.positional, positional, strict=False))
    is_short = len(pairs) < len(call.positional) and "VAR_POSITIONAL" not in kinds
    if is_short or any(renamed.get(x, x) in parameters.keys() - {y} for x, y in pairs.items()):
        return ["#"]
    given = {(renamed | pairs).get(x, x) for x in call.required}
    required = [x.name for x in today if x.default is x.empty and "VAR" not in x.kind.name]
    return [f"+{x}" for x in required if x not in given]


def _lost_of(label, owner, name, call):
    if not hasattr(owner, name):
        return [label]
    if (getter := getattr(getattr(owner, name), "fget", None)) and getattr(
        getter, "__name__", ""
    ) != name:
        return []  # it forwards to another object, whose method only an instance shows
    return [f"{label}({x})" for x in _lost_arguments(getattr(owner, name), call)] if call else []


def _lost_in(modules, path):
    now = REDIRECTS.resolve(path)
    today = _present().get(now)
    for name, call in modules[path].names.items():
        if name[0] == "_":
            continue
        if call and f"{now}.{name}" in _present():  # a submodule has taken a function's name
            yield f"{now}:{name}"
            continue
        place = now, name
        if today is None or today.names.get(name, "absent") != call:
            yield from _lost_of(f"{now}:{name}", import_module(path), name, call)
            if (thing := getattr(import_module(path), name, None)) is None:
                continue
            place = getattr(thing, "__module__", ""), getattr(thing, "__name__", "")
        if name in modules[path].members:
            kept = _members(_present(), *place)
            for member, method in _members(modules, path, name).items():
                if member[0] != "_" and kept.get(member, "absent") != method:
                    owner = getattr(import_module(path), name)
                    if hasattr(owner, member) or member not in kept:
                        yield from _lost_of(f"{now}:{name}.{member}", owner, member, method)


def _exists(path):
    try:
        return REDIRECTS.resolve(path) in _present() or find_spec(path) is not None
    except ModuleNotFoundError:
        return False


def lost(modules):
    """Return what these modules had and today's code lacks, under today's paths."""
    return {
        name
        for path in modules
        for name in (_lost_in(modules, path) if _exists(path) else [REDIRECTS.resolve(path)])
    }


def released_rows():
    """Return the old paths in the table of the last release that promised its internal names."""
    table = ast.parse(git("show", f"{COMMITS[-1]}:wal/common/moved.py")).body[-1]
    return ast.literal_eval(table.value).keys()


def _documented():
    """Return "module:name" for each entry of the recorded surface."""
    lines = map(str.split, (ROOT / "tests/repo/surface.txt").read_text("utf-8").splitlines())
    return {words[1] for words in lines if words[:1] in (["name"], ["call"])}


def needless(table):
    """Return the old paths of a table that serve no promised name, not even as a link in a chain of rows."""
    promised = {*released_rows(), *_documented(), *OF_KINDS, *OF_COPIES}
    for modules in map(released, COMMITS):
        for path, module in modules.items():
            promised |= {path, *(f"{path}:{name}" for name in (*module.names, *module.imports))}
            for name in module.members:
                promised |= {f"{path}:{name}.{x}" for x in _members(modules, path, name)}
    paths = set()
    for path in {name.partition(":")[0] for name in promised}:
        paths |= set(_way_of(path, table))
    names = {_today(name, table) for name in promised if ":" in name}
    names |= {
        _today(new if ":" in new else f"{new}:{old.partition(':')[2]}", table)
        for old, new in table.items()
        if ":" in old
    }

    def is_needed(old):
        if ":" in old:
            return _today(old, table) in names
        return any(path == old or path.startswith(f"{old}.") for path in paths)

    return [old for old in table if not is_needed(old)]


def _way_of(path, table):
    """Yield the path of a module, and each path that it has had since."""
    while True:
        yield path
        parts = path.split(".")
        prefixes = (".".join(parts[:count]) for count in range(len(parts), 0, -1))
        moved = (x for x in prefixes if not table.get(x, f"{x}.").startswith(f"{x}."))
        if (old := next(moved, None)) is None:
            return
        path = table[old] + path.removeprefix(old)


def _today(name, table):
    """Return "module:name" with the present path of its module, and without an argument."""
    path, _, rest = name.partition("(")[0].partition(":")
    return f"{[*_way_of(path, table)][-1]}:{rest}"


def explained():
    """Return the names of `gone.txt`. A line has a module, and those of its names that are gone."""
    names = set()
    for line in (HERE / "gone.txt").read_text().splitlines():
        if line and not line.startswith("#"):
            path, *rest = line.split()
            now = REDIRECTS.resolve(path)
            names |= {f"{now}:{name}" for name in rest} or {now}
    return names


if __name__ == "__main__":
    print(*sorted({x for c in COMMITS for x in lost(released(c))} - explained()), sep="\n")
