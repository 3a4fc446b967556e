"""Serves the class `Client` of a user's file as JSON lines: `python runner.py FILE`.

It runs in the user's own Python, from 3.8 on, so it imports only the standard library. It speaks the protocol of
any other client (docs/reference/clients.md), with three additions. A request names in `result` the field of its reply,
and has its own fields in `arguments`. And `describe` returns the methods, or what is wrong with the file.
After it, `libraries` returns the versions of what the file imports.

A method is a list of layers: its decorators from the outside in, and then the user's function. Only `_layers` reads
parameters, so the check of a method and its call cannot disagree. Two swapped arguments would look like a bug of the
server, so the runner never guesses an order that a decorator hides.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.machinery
import importlib.util
import inspect
import itertools
import json
import numbers
import os
import re
import sys
import threading
import traceback
from collections.abc import AsyncIterable, Callable, Collection, Iterable, Mapping, Sequence
from inspect import Parameter, Signature
from typing import Any, Final, NamedTuple

NOT_SUPPORTED: Final = 10
MISTAKE: Final = 12
INDEFINITE: Final = 13
DEFINITE: Final = 14
CAS_REFUSED: Final = 22
PLACES: Final = ("address", "host", "port", "addresses", "node", "ports", "endpoints")
"""The fields of `init` that a constructor can ask for."""
_TEXT_MAX: Final = 160
_DOCUMENTED_CAS: Final = {"from": "old", "to": "new"}
"""The manual's names for the fields of `cas`."""
_POSITIONAL: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIABLE: Final = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_ANY_ARGUMENTS: Final = inspect.signature(lambda *_args, **_kwargs: None)


class MistakeError(Exception):
    """The client breaks a rule. That says nothing about the server."""


class Layer(NamedTuple):
    """A function that a call of a method passes through."""

    signature: Signature
    """Without `self`."""
    name: str = ""
    """The name in its `def`; empty if that is unknown."""


class Passing(NamedTuple):
    """How a function gets the fields of a request."""

    by_position: tuple[str, ...]
    by_keyword: dict[str, str]
    """The field for each keyword."""

    def call(self, function: Callable[..., Any], fields: Mapping[str, Any]) -> Any:
        """Call a function with the values of the fields."""
        keywords = {keyword: fields[name] for keyword, name in self.by_keyword.items()}
        return function(*(fields[name] for name in self.by_position), **keywords)


class Loop:
    """An event loop in a thread, so that an async library answers pings between two requests."""

    def __init__(self) -> None:
        import asyncio

        self._asyncio = asyncio
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def call(self, function: Callable[[], Any]) -> Any:
        """Call a function in the loop, and await its result if that is possible."""
        value, error = self._asyncio.run_coroutine_threadsafe(
            _awaited(function), self._loop
        ).result()
        if error is not None:
            raise error
        return value

    def cancel_tasks(self) -> None:
        """End what a closed client has left behind."""
        self.call(
            lambda: [x.cancel() for x in self._asyncio.all_tasks() - {self._asyncio.current_task()}]
        )


async def _awaited(function: Callable[[], Any]) -> tuple[Any, BaseException | None]:
    try:
        value = function()
        while inspect.isawaitable(value):
            value = await value
        return [x async for x in value] if isinstance(value, AsyncIterable) else value, None
    except BaseException as error:  # SystemExit would end the loop, and leave the caller waiting
        return None, error


class Runner:
    """The class of one file, and its present object."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._class: Any = None
        self._client: Any = None
        self._definite: tuple[type[BaseException], ...] = ()
        self._loop: Loop | None = None
        self._passing = functools.lru_cache(maxsize=256)(self._find_passing)

    def answer(self, request: dict[str, Any]) -> dict[str, Any]:
        """Return the reply to a request."""
        kind = request["type"]
        try:
            if kind == "describe":
                return {"type": "describe_ok", "methods": self._load(request["options"])}
            if kind == "libraries" and "arguments" not in request:  # a workload may use this word
                return {"type": "libraries_ok", "versions": _libraries(self._path)}
            if kind == "init":
                self._open(request)
                return {"type": "init_ok"}
            return self._serve(kind, request["arguments"], request["result"])
        except MistakeError as error:
            return _error(MISTAKE, str(error))
        except BaseException as error:  # also asyncio's CancelledError, and `sys.exit`
            code = DEFINITE if isinstance(error, self._definite) else INDEFINITE
            if code == INDEFINITE:
                traceback.print_exc()
            return _error(code, self._text_of(error))

    def close(self) -> None:
        """Close the present object."""
        client, self._client = self._client, None
        self._passing.cache_clear()
        if hasattr(client, "close"):
            with contextlib.suppress(Exception):  # its connection is broken, or was never opened
                self._call(client.close)
        if self._loop is not None:
            self._loop.cancel_tasks()

    def _load(self, options: dict[str, Any]) -> dict[str, list[Any]]:
        """Import the file. Return the parameters of each method, and how many are required."""
        # Last in the path, so that a file named like its library does not import itself.
        sys.path.append(os.path.dirname(self._path))
        loader = importlib.machinery.SourceFileLoader("raftdeck_client", self._path)
        spec = importlib.util.spec_from_file_location(loader.name, self._path, loader=loader)
        assert spec is not None
        module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
        loader.exec_module(module)
        self._class = getattr(module, "Client", None)
        if not inspect.isclass(self._class):
            raise MistakeError("it defines no class named Client")
        self._definite = _definite_errors(self._class)
        _constructor_arguments(self._class, {**dict.fromkeys(PLACES), "options": options})
        if _is_async(self._class, "__init__"):
            raise MistakeError("__init__ cannot be async; connect in `async def open(self)`")
        methods = [name for name in dir(self._class) if _is_method(self._class, name)]
        if any(_is_async(self._class, name) for name in methods):
            self._loop = Loop()
        return {x: _shape(self._class, x) for x in methods if not x.startswith("_")}

    def _open(self, init: dict[str, Any]) -> None:
        self.close()
        arguments = _constructor_arguments(self._class, init)
        passing = passing_by_name(_constructor_layers(self._class), {x: x for x in arguments})
        [self._client] = self._call(lambda: [passing.call(self._class, arguments)])
        if hasattr(self._client, "open"):
            self._call(self._client.open)

    def _serve(self, kind: str, fields: dict[str, Any], result: str | None) -> dict[str, Any]:
        method = getattr(self._client, kind.replace("-", "_"), None)
        if not callable(method):
            return _error(NOT_SUPPORTED, "")
        passing = self._passing(kind.replace("-", "_"), tuple(fields))
        value = self._call(lambda: passing.call(method, fields))
        if result is not None:
            return {"type": f"{kind}_ok", result: _plain(value, kind)}
        if kind in ("cas", "transfer"):
            if not isinstance(value, int) or value not in (0, 1):
                raise MistakeError(f"`{kind}` returned {value!r:.60}; it must return True or False")
            return {"type": f"{kind}_ok"} if value else _error(CAS_REFUSED, "")
        is_false = type(value).__name__ in ("bool", "bool_") and not value  # also that of NumPy
        if is_false and kind != "release":  # its owner need not hold the lock
            raise MistakeError(
                f"`{kind}` returned False; to say that it failed, raise an exception"
            )
        if "Future" in type(value).__name__ or inspect.isgenerator(value):
            raise MistakeError(f"`{kind}` returned a {type(value).__name__}; wait for its result")
        return {"type": f"{kind}_ok"}

    def _find_passing(self, name: str, fields: tuple[str, ...]) -> Passing:
        """Match the fields of a request with a method's parameters, which may be reordered or renamed."""
        layers = method_layers(self._class, name)
        is_replaced = name in getattr(self._client, "__dict__", ())
        if not layers or is_replaced or _is_hidden(layers, name):
            layers = _layers(getattr(self._client, name), has_self=False)
        spellings = [{"from_" if x == "from" else x: x for x in fields}]  # `from` is a keyword
        if name == "cas":
            spellings.append({_DOCUMENTED_CAS.get(x, x): x for x in fields})
        for keywords in spellings:
            if any(_has_names(layer, keywords) for layer in layers):
                return passing_by_name(layers, keywords)
        by_position, by_keyword = Passing(fields, {}), Passing((), spellings[-1])
        if len(fields) < 2 or not _is_hidden(layers, name):
            return by_position if _accepts(layers, by_position) else by_keyword
        # A wrong keyword raises TypeError, whereas a wrong order would store a key as a value.
        if not _accepts(layers, by_keyword):
            raise _unreadable(name)
        return by_keyword

    def _call(self, function: Callable[[], Any]) -> Any:
        if self._loop is not None:
            return self._loop.call(function)
        value = function()
        if inspect.isawaitable(value):
            raise MistakeError("a method returned something to await; define it with `async def`")
        return value

    def _text_of(self, error: BaseException) -> str:
        """Return the type and the message of an exception, and its line in the user's file."""
        frames = traceback.extract_tb(error.__traceback__)
        lines = [frame.lineno for frame in frames if frame.filename == self._path]
        place = f" ({os.path.basename(self._path)}, line {lines[-1]})" if lines else ""
        return (
            f"{type(error).__name__}: {' '.join(str(error).split())[:_TEXT_MAX]}".rstrip() + place
        )


def _libraries(path: str) -> dict[str, str]:
    """Name only what is loaded, or imported by a method: other distributions of the environment may be private."""
    modules = {name.partition(".")[0] for name in [*sys.modules] if not name.startswith("_")}
    with open(path, encoding="utf-8", errors="replace") as file:
        modules.update(re.findall(r"^\s+(?:from|import) +(\w+)", file.read(), re.MULTILINE))
    from importlib import metadata

    found = {
        one.metadata["Name"]: one.version
        for one in metadata.distributions()
        if not modules.isdisjoint(
            re.findall(
                r"^\w+(?=[/.]|$)",
                one.read_text("RECORD") or one.read_text("top_level.txt") or "",
                re.MULTILINE,
            )
        )
    }
    return {"python": sys.version.split()[0], **dict(sorted(found.items()))}


def _is_method(cls: type, name: str) -> bool:
    member = inspect.getattr_static(cls, name, None)
    return inspect.isroutine(member) and not isinstance(member, functools.cached_property)


def _is_async(cls: type, name: str) -> bool:
    try:
        method = getattr(cls, name)
    except Exception:  # the `__get__` of a decorator may need an object
        return False
    return inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method)


def method_layers(cls: type, name: str) -> list[Layer]:
    """Return the layers of a method; none if the class has no such method, or no call can fit it."""
    member = inspect.getattr_static(cls, name, None)
    if not (_is_method(cls, name) or callable(member)):
        return []
    try:
        return _layers(member, has_self=_is_descriptor(member))
    except ValueError:  # for example, it lacks `self`
        return []


def passing_by_name(layers: Sequence[Layer], keywords: dict[str, str]) -> Passing:
    """Return how to give each field to the parameter that `keywords` names for it.

    Positions are preferred, because many decorators accept only `*args`, or look at the first argument.
    """
    depth = next((n for n, x in enumerate(layers) if _has_names(x, keywords)), len(layers) - 1)
    parameters = layers[depth].signature.parameters.values()
    leading = itertools.takewhile(
        lambda x: x.kind in _POSITIONAL and x.name in keywords, parameters
    )
    others = dict(keywords)
    by_position = Passing(tuple(others.pop(x.name) for x in leading), others)
    by_keyword = Passing((), keywords)
    choices = [by_position, by_keyword]
    all_required = all(x.kind in _POSITIONAL and x.default is x.empty for x in parameters)
    if all_required and _has_names(layers[depth], keywords):
        # A decorator may supply a parameter, such as a connection. If it does not, the call raises TypeError.
        in_order = tuple(keywords[x.name] for x in parameters if x.name in keywords)
        choices.append(Passing(in_order, {}))
    return next((x for x in choices if _accepts(layers[:depth], x)), by_keyword)


def _layers(member: Any, *, has_self: bool) -> list[Layer]:
    """Return the layers of a callable or a descriptor. Raises ValueError if one has no room for `self`."""
    if isinstance(member, staticmethod):
        return _layers(member.__func__, has_self=False)
    if isinstance(member, classmethod) or inspect.ismethod(member):
        return _layers(member.__func__, has_self=True)
    if isinstance(member, functools.singledispatchmethod):
        return _layers(member.func, has_self=has_self)
    if isinstance(member, (functools.partial, functools.partialmethod)):
        layers = _layers(member.func, has_self=has_self)
        return [_filled(layer, member.args, member.keywords) for layer in layers]
    inner = []
    if _defines(member, "__wrapped__") and not _defines(member, "__signature__"):
        inner = _layers(member.__wrapped__, has_self=has_self)
    if not inspect.isfunction(member) and (inner or _is_descriptor(member)):
        return inner or [Layer(_ANY_ARGUMENTS)]  # its `__call__` may not be what an object calls
    name = member.__code__.co_name if inspect.isfunction(member) else ""
    layer = Layer(_signature(member), name)
    return [_filled(layer, (None,), {}) if has_self else layer, *inner]


def _constructor_layers(cls: type) -> list[Layer]:
    if hasattr(cls, "__struct_fields__"):
        return [Layer(_struct_signature(cls))]
    inits = (vars(base)["__init__"] for base in cls.__mro__ if "__init__" in vars(base))
    # `typing.Protocol` adds an `__init__` that only calls the next one.
    init = next(x for x in inits if getattr(x, "__module__", "") != "typing")
    if init is object.__init__:
        return [Layer(_signature(cls))]
    layers = _layers(init, has_self=True)
    only_forwards = _has_kind(layers[-1], Parameter.VAR_POSITIONAL) and not _named(layers[-1])
    if only_forwards and _is_hidden(layers, "__init__"):
        raise _unreadable("__init__")
    if only_forwards or _defines(cls, "__signature__"):
        layers.append(Layer(_signature(cls)))  # the class or its `__new__` names the parameters
    return layers


def _signature(function: Any) -> Signature:
    """Read parameters without evaluating their annotations, which may name what only type checkers import."""
    options: dict[str, Any] = {"follow_wrapped": inspect.isclass(function)}
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        options["annotation_format"] = Format.STRING
    try:
        return inspect.signature(function, **options)
    except (TypeError, ValueError):  # it is written in C, or is a proxy
        return _ANY_ARGUMENTS


def _struct_signature(cls: Any) -> Signature:
    """Read the fields of a `msgspec.Struct`, whose own `__signature__` always evaluates the annotations."""
    no_default = sys.modules["msgspec"].NODEFAULT
    defaults = dict(zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__)))
    parameters = []
    for name in cls.__struct_fields__:
        default = defaults.get(name, no_default)
        default = Parameter.empty if default is no_default else default
        parameters.append(Parameter(name, Parameter.KEYWORD_ONLY, default=default))
    return Signature(parameters)


def _filled(layer: Layer, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Layer:
    """Return a layer as `functools.partial` leaves it. Raises ValueError if the arguments do not fit."""
    stub: Any = lambda: None  # noqa: E731 - it only carries the signature
    stub.__signature__ = layer.signature
    signature = inspect.signature(functools.partial(stub, *arguments, **keywords))
    return Layer(signature, layer.name)


def _defines(member: object, name: str) -> bool:
    """Unlike `hasattr`, this runs no code of the user, and a proxy does not claim every name."""
    return inspect.getattr_static(member, name, None) is not None


def _is_descriptor(member: object) -> bool:
    return inspect.isfunction(member) or inspect.ismethoddescriptor(member)


def _named(layer: Layer) -> list[Parameter]:
    return [x for x in layer.signature.parameters.values() if x.kind not in _VARIABLE]


def _has_names(layer: Layer, names: Collection[str]) -> bool:
    return {x.name for x in _named(layer)}.issuperset(names)


def _has_kind(layer: Layer, kind: object) -> bool:
    return any(x.kind is kind for x in layer.signature.parameters.values())


def _is_hidden(layers: Sequence[Layer], name: str) -> bool:
    """Return whether the last layer takes `*args` for a function that it does not reveal."""
    return layers[-1].name != name and _has_kind(layers[-1], Parameter.VAR_POSITIONAL)


def _accepts(layers: Sequence[Layer], passing: Passing) -> bool:
    try:
        for layer in layers:
            layer.signature.bind_partial(*passing.by_position, **passing.by_keyword)
    except TypeError:
        return False
    return True


def _unreadable(name: str) -> MistakeError:
    return MistakeError(
        f"raftdeck cannot read the parameters of `{name}`; define it with named parameters, and"
        " use functools.wraps in its decorators"
    )


def _shape(cls: type, name: str) -> list[Any]:
    """Return the names of a method's parameters, and the least and the greatest number of arguments."""
    layers = method_layers(cls, name)
    if not layers:
        return [[], 0, -1]  # no number of arguments fits
    named = _named(layers[-1])
    least = sum(x.default is x.empty for x in named)
    most = len(named) if len(named) == len(layers[-1].signature.parameters) else sys.maxsize
    return [[x.name for x in named], least, most]


def _definite_errors(cls: type) -> tuple[type[BaseException], ...]:
    given = getattr(cls, "definite_errors", ())
    errors = tuple(given) if isinstance(given, (tuple, list, set)) else (given,)
    for one in errors:
        if not (inspect.isclass(one) and issubclass(one, BaseException)):
            raise MistakeError(f"definite_errors must list classes of exceptions, not {one!r:.60}")
        if issubclass(TimeoutError, one) or issubclass(ConnectionResetError, one):
            raise MistakeError(
                f"definite_errors has {one.__name__}, but a request may take effect in spite of a"
                " timeout or a broken connection; list only errors that prove that it had none"
            )
    return errors


def _constructor_arguments(cls: type, init: dict[str, Any]) -> dict[str, Any]:
    """Return what a constructor asks for by name. Its first parameter may have any name for the address."""
    options = init["options"]
    layer = _constructor_layers(cls)[-1]
    named = _named(layer)
    known = [x.name for x in named if x.name not in PLACES]
    for name in set(options).intersection(PLACES):
        raise MistakeError(
            f"--client-option {name}: raftdeck sets that parameter; choose another name"
        )
    if not _has_kind(layer, Parameter.VAR_KEYWORD):
        for name in sorted(set(options) - set(known)):
            has = f"it has: {', '.join(known)}" if known else f"add {name}=DEFAULT to it"
            raise MistakeError(f"--client-option {name}: __init__ has no such option; {has}")
    arguments = dict(options)
    for one in named:
        if one.name in PLACES:
            arguments[one.name] = init[one.name]
        elif one.name not in options and one.default is one.empty:
            if one is not named[0] or any(x.name == "address" for x in named):
                raise MistakeError(
                    f"__init__ needs `{one.name}`; give --client-option {one.name}=VALUE, or ask for"
                    f" one of: {', '.join(PLACES)}"
                )
            arguments[one.name] = init["address"]
    return arguments


def _plain(value: Any, method: str) -> Any:
    """Return an answer as JSON has it. A set, a generator or a cursor becomes a list."""
    if value is None or isinstance(value, (int, str, float)):
        return value
    if isinstance(value, Mapping):
        return {str(_plain(key, method)): _plain(one, method) for key, one in value.items()}
    if isinstance(value, Iterable) and not isinstance(value, (bytes, bytearray, memoryview)):
        return [one if type(one) is int else _plain(one, method) for one in value]
    number: Any = value
    if isinstance(value, numbers.Number) and number == int(number):  # SQL's sum is a Decimal
        return int(number)
    raise MistakeError(
        f"the answer of `{method}` has {value!r:.60}, of type {type(value).__name__};"
        " convert it, for example with int() or str()"
    )


def _error(code: int, text: str) -> dict[str, Any]:
    return {"type": "error", "code": code, "text": text}


def main() -> None:
    """Answer requests until stdin ends. The client gets neither pipe, so it may print and read as it likes."""
    requests, replies = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    sys.stdout = sys.stderr
    sys.dont_write_bytecode = True
    here = os.path.dirname(os.path.realpath(__file__))
    sys.path[:] = [entry for entry in sys.path if os.path.realpath(entry) != here]
    del sys.argv[0]
    runner = Runner(sys.argv[0])
    for line in requests:
        replies.write(json.dumps(runner.answer(json.loads(line))).encode() + b"\n")
        replies.flush()
    runner.close()
    os._exit(0)  # threads of the client's library must not keep the process


if __name__ == "__main__":
    main()
