"""Serves the class `Client` of a user's file as JSON lines: `python runner.py FILE`.

It runs in the user's own Python, from 3.8 on, so it imports only the standard library. It speaks the protocol of
any other client (docs/reference/clients.md), with three additions. A request names in `result` the field of its reply,
and has its own fields in `arguments`. And `describe` returns the methods, or what is wrong with the file.
After it, `libraries` returns the versions of what the file imports.
"""

from __future__ import annotations

import contextlib
import importlib.machinery
import importlib.util
import inspect
import json
import numbers
import os
import re
import sys
import threading
import traceback
from collections.abc import AsyncIterable, Callable, Iterable, Mapping
from typing import Any, Final

NOT_SUPPORTED: Final = 10
MISTAKE: Final = 12
INDEFINITE: Final = 13
DEFINITE: Final = 14
CAS_REFUSED: Final = 22
PLACES: Final = ("address", "host", "port", "addresses", "node", "ports", "endpoints")
"""The fields of `init` that a constructor can ask for."""
_TEXT_MAX: Final = 160


class MistakeError(Exception):
    """The client breaks a rule. That says nothing about the server."""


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
        methods = dict(inspect.getmembers(self._class, inspect.isroutine))
        if inspect.iscoroutinefunction(methods["__init__"]):
            raise MistakeError("__init__ cannot be async; connect in `async def open(self)`")
        if any(map(_is_async, methods.values())):
            self._loop = Loop()
        return {x: _shape(self._class, x) for x in methods if not x.startswith("_")}

    def _open(self, init: dict[str, Any]) -> None:
        self.close()
        arguments = _constructor_arguments(self._class, init)
        [self._client] = self._call(lambda: [self._class(**arguments)])
        if hasattr(self._client, "open"):
            self._call(self._client.open)

    def _serve(self, kind: str, fields: dict[str, Any], result: str | None) -> dict[str, Any]:
        method = getattr(self._client, kind.replace("-", "_"), None)
        if not callable(method):
            return _error(NOT_SUPPORTED, "")
        # Parameters with the names of the fields may have any order. `from` is a keyword.
        code = getattr(method, "__code__", None)
        names = code.co_varnames[1 : code.co_argcount + code.co_kwonlyargcount] if code else ()
        named = {"from_" if name == "from" else name: value for name, value in fields.items()}
        if set(names) >= set(named):
            value = self._call(lambda: method(**named))
        else:
            value = self._call(lambda: method(*fields.values()))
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


def _is_async(method: object) -> bool:
    return inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method)


def _parameters(function: Any) -> list[inspect.Parameter]:
    """Return the parameters without evaluating their annotations, which may name what only type checkers import."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        signature = inspect.signature(function, annotation_format=Format.STRING)
    else:
        signature = inspect.signature(function)
    return list(signature.parameters.values())


def _shape(cls: type, name: str) -> list[Any]:
    """Return the names of a method's parameters, and the least and the greatest number of arguments."""
    try:
        parameters = _parameters(getattr(cls, name))
    except ValueError:  # it is written in C
        return [[], 0, sys.maxsize]
    has_self = inspect.isfunction(inspect.getattr_static(cls, name))
    single = [x for x in parameters if x.kind not in (x.VAR_POSITIONAL, x.VAR_KEYWORD)]
    least = sum(x.default is x.empty for x in single) - has_self
    most = len(single) - has_self if len(single) == len(parameters) else sys.maxsize
    return [[x.name for x in single][has_self:], least, most]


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
    parameters = _parameters(cls)
    named = [x for x in parameters if x.kind not in (x.VAR_POSITIONAL, x.VAR_KEYWORD)]
    known = [x.name for x in named if x.name not in PLACES]
    for name in set(options).intersection(PLACES):
        raise MistakeError(
            f"--client-option {name}: raftdeck sets that parameter; choose another name"
        )
    if all(x.kind is not x.VAR_KEYWORD for x in parameters):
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
