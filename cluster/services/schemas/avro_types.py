"""Reads an Avro schema by the rules of Java's library, with which Confluent's registry and clients judge it.

The Python package `avro` has other rules: it takes any name of a field, and refuses letters beyond ASCII and the
reference `{"type": "NAME"}`. As in Confluent's registry, the default values of fields are not checked.

The rules are those of Avro 1.12.1. Two follow 1.11.4, because 1.12.1 loses the empty namespace there: the alias `.Old`
names a type without a namespace, and a record without one can be used within itself from a type that has one.

A reference may come before its definition. It is stored as `"NAME"` after the definition, which every library can read.
"""

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, NoReturn

PRIMITIVES: Final = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
NAME_CHARACTERS_MAX: Final = 500
"""Each reference is printed with its namespace, so a long one would multiply the size of a schema."""
_CHILD: Final = {"array": "items", "map": "values"}
_SHAPE: Final = ("type", "name", "symbols", "size")
_FIXED_BYTES_MAX: Final = 2**31 - 9
_STRING_OR_COMMENT: Final = re.compile(r'("(?:[^"\\]|\\.)*+"?)|//[^\n]*|/\*.*?(?:\*/|\Z)', re.S)
_JAVA_FLOAT: Final = re.compile(
    r"\s*+[+-]?(NaN|Infinity|(\d++\.?\d*+|\.\d++)([eE][+-]?\d++)?[fFdD]?)\s*+"
)


class Field(NamedTuple):
    """One field of a record, with its JSON."""

    type: Type
    given: dict[str, Any]


@dataclass(eq=False, slots=True)
class Type:
    """One type. All references to a name are the same object, so records can form cycles."""

    kind: str
    """A primitive, or record (also for an error), enum, fixed, array, map or union. "" while it is undefined."""
    name: str = ""
    """The full name of a record, an enum or a fixed."""
    given: dict[str, Any] = field(default_factory=dict)
    """Its JSON."""
    children: list[Type] = field(default_factory=list)
    """The branches of a union, or the one type within an array or a map."""
    fields: dict[str, Field] = field(default_factory=dict)
    aliases: frozenset[str] = frozenset()
    """As full names."""


def parse(text: str, *, stored: bool = False) -> Type:
    """Return the outermost type. Raises ValueError or RecursionError.

    A `stored` schema may come from a release with other rules, so it only has to make sense.
    """
    plain = _STRING_OR_COMMENT.sub(lambda found: found[1] or " " * len(found[0]), text)
    if len(plain.rstrip()) < len(text.rstrip()):
        raise ValueError("nothing may follow the schema, not even a comment")
    document = json.loads(plain, parse_constant=None if stored else _refuse_constant)
    return _Parser(is_strict=not stored).whole(document)


def printed(root: Type, *, only_shape: bool = False) -> str:
    """Return JSON that defines each name at its first use. `only_shape` omits what does not affect the encoding."""
    seen: set[Type] = set()

    def kept(given: dict[str, Any]) -> dict[str, Any]:
        return {x: given[x] for x in _SHAPE if x in given} if only_shape else dict(given)

    def show(each: Type, space: str) -> object:
        if each in seen:
            return each.name
        if each.kind == "union":
            return [show(x, space) for x in each.children]
        shown = kept(each.given) if each.name or not only_shape else {}
        if each.name:
            seen.add(each)
            own, _, shown["name"] = each.name.rpartition(".")
            shown.pop("namespace", None)
            shown |= {"namespace": own} if own or space else {}
            space = own
        if each.kind == "record":
            fields = each.fields.values()
            shown["fields"] = [kept(x.given) | {"type": show(x.type, space)} for x in fields]
        elif each.children:
            shown[_CHILD[each.kind]] = show(each.children[0], space)
        return {"type": each.kind} | shown if shown.keys() - {"type"} else each.kind

    return json.dumps(show(root, ""), sort_keys=only_shape)


def strings_in(given: dict[str, Any], key: str) -> list[str]:
    """Return the aliases or symbols in some JSON. Those of a stored schema may be malformed."""
    found = given.get(key)
    return [x for x in found if isinstance(x, str)] if isinstance(found, list) else []


class _Parser:
    def __init__(self, *, is_strict: bool) -> None:
        self._is_strict = is_strict
        self._named: dict[str, Type] = {}
        self._repeated: list[Type] = []

    def whole(self, document: object) -> Type:
        root = self._type(document, "")
        for each in self._named.values():
            if not each.kind:
                raise ValueError(f"the type {each.name!r:.80} is not defined")
        for each in self._repeated:
            if _definition(each) != _definition(self._named[each.name]):
                raise ValueError(f"the type {each.name!r:.80} has two different definitions")
        return root

    def _check(self, holds: object, problem: str) -> None:
        if self._is_strict and not holds:
            raise ValueError(problem)

    def _check_name(self, what: str, name: str) -> None:
        if self._is_strict and not _is_name(name):
            rule = "use only letters, digits and _, and do not begin with a digit"
            raise ValueError(f"{name!r:.80} is not a valid name of {what}; {rule}")

    def _type(self, given: object, space: str) -> Type:
        if isinstance(given, list):
            return _union([self._type(each, space) for each in given])
        if isinstance(given, str):
            return Type(given) if given in PRIMITIVES else self._reference(given, space)
        if not isinstance(given, dict):
            raise ValueError(f"expected a type, got {json.dumps(given):.80}")
        kind = _required(given, "type", str)
        if kind in PRIMITIVES:
            return Type(kind, given=given)
        if kind in _CHILD:
            child = self._type(_required(given, _CHILD[kind], object), space)
            return Type(kind, given=given, children=[child])
        if kind in ("record", "error", "enum", "fixed"):
            return self._definition(given, space)
        return self._reference(kind, space)

    def _reference(self, name: str, space: str) -> Type:
        """A name that the enclosing namespace lacks so far may be that of a type without one, or be defined later."""
        full = _full_name(name, space)
        known = (self._named.get(each) for each in (full, name))
        return next((x for x in known if x and x.kind), None) or self._named.setdefault(
            full, Type("", full)
        )

    def _definition(self, given: dict[str, Any], space: str) -> Type:
        own = given.get("namespace")
        name = _full_name(_required(given, "name", str), own if isinstance(own, str) else space)
        name = name.removeprefix(".") if name.count(".") == 1 else name
        space, _, short = name.rpartition(".")
        self._check_name("a type", short)
        if space:
            for part in space.split("."):
                self._check_name("a part of a namespace", part)
        self._check(name not in PRIMITIVES, f"a type cannot have the name {name}")
        first = new = self._named.setdefault(name, Type("", name))
        if first.kind:
            self._repeated.append(new := Type("", name))
        new.kind, new.given = given["type"].replace("error", "record"), given
        aliases = self._aliases(given)
        for alias in aliases:
            self._check_name("an alias", alias.rpartition(".")[2])
        new.aliases = frozenset(_full_name(x, space).removeprefix(".") for x in aliases)
        if new.kind == "record":
            for each in _required(given, "fields", list):
                self._add_field(new, each, space)
        elif new.kind == "enum":
            self._check_enum(given)
        else:
            size = _required(given, "size", int)
            is_valid = not isinstance(size, bool) and 0 <= size <= _FIXED_BYTES_MAX
            self._check(is_valid, f"{name:.80}: expected a size from 0 to {_FIXED_BYTES_MAX}")
        return first

    def _aliases(self, given: dict[str, Any]) -> list[str]:
        found = strings_in(given, "aliases")
        self._check(found == given.get("aliases", []), '"aliases": expected a list of strings')
        return found

    def _add_field(self, record: Type, given: object, space: str) -> None:
        if not isinstance(given, dict):
            raise ValueError(f"expected a field, got {json.dumps(given):.80}")
        name = _required(given, "name", str)
        self._check_name("a field", name)
        self._check(name not in record.fields, f"{record.name:.80} has two fields {name!r:.80}")
        self._aliases(given)
        is_valid = str(given.get("order", "ignore")).lower() in (
            "ascending",
            "descending",
            "ignore",
        )
        self._check(is_valid, f"{name:.80}: expected the order ascending, descending or ignore")
        its_type = self._type(_required(given, "type", object), space)
        if its_type.kind in ("float", "double") and isinstance(
            default := given.get("default"), str
        ):
            self._check(_JAVA_FLOAT.fullmatch(default), f"{name:.80}: the default is not a number")
        record.fields[name] = Field(its_type, given)

    def _check_enum(self, given: dict[str, Any]) -> None:
        symbols, default = strings_in(given, "symbols"), given.get("default")
        self._check(
            symbols == _required(given, "symbols", list), '"symbols": expected a list of strings'
        )
        for symbol in symbols:
            self._check_name("a symbol", symbol)
        self._check(_first_repeated(symbols) is None, f"{given['name']:.80} has a symbol twice")
        is_valid = not isinstance(default, str) or default in symbols
        self._check(is_valid, f"{given['name']:.80}: the default is none of its symbols")


def _union(branches: list[Type]) -> Type:
    if any(each.kind == "union" for each in branches):
        raise ValueError("a union cannot be directly within another")
    if name := _first_repeated(each.name or each.kind for each in branches):
        raise ValueError(f"a union has the type {name:.80} twice")
    return Type("union", children=branches)


def _definition(each: Type) -> object:
    """Return what must be equal in two definitions of a name."""

    def properties(given: dict[str, Any]) -> dict[str, Any]:
        ignored = ("type", "name", "namespace", "doc", "aliases", "fields", *_CHILD.values())
        return {key: value for key, value in given.items() if key not in ignored}

    def use(inner: Type) -> object:
        return inner.name or (inner.kind, properties(inner.given), [*map(use, inner.children)])

    fields = [(name, use(x.type), properties(x.given)) for name, x in each.fields.items()]
    return each.kind, properties(each.given), fields


def _required(given: dict[str, Any], key: str, kind: type) -> Any:
    if key not in given or not isinstance(given[key], kind):
        what = {str: "a string", list: "a list", int: "an integer"}.get(kind, "a type")
        raise ValueError(f'expected {what} as "{key}" in {json.dumps(given):.120}')
    return given[key]


def _full_name(name: str, space: str) -> str:
    full = name if "." in name or not space else f"{space}.{name}"
    if len(full) > NAME_CHARACTERS_MAX:
        raise ValueError(f"the full name {full:.80}… has over {NAME_CHARACTERS_MAX} characters")
    return full


def _is_name(name: str) -> bool:
    """Java looks at units of UTF-16, so it knows no letter beyond them."""
    is_known = all((x.isalpha() or x.isdecimal() or x == "_") and ord(x) < 1 << 16 for x in name)
    return bool(name) and is_known and not name[0].isdecimal()


def _first_repeated(names: Iterable[str]) -> str | None:
    seen = set[str]()
    for name in names:
        if name in seen:
            return name
        seen.add(name)
    return None


def _refuse_constant(word: str) -> NoReturn:
    raise ValueError(f'JSON has no {word}; write "{word}"')
