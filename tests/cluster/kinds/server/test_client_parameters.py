"""Each argument reaches the right parameter of a user's client, whatever decorates the method."""

import sys

import pytest

from cluster.kinds.server.clients.runner import MISTAKE, Runner

HEAD = """
import functools, types

def wrapped(f): return functools.wraps(f)(lambda *args, **kwargs: f(*args, **kwargs))
def args_only(f): return functools.wraps(f)(lambda *args: f(*args))
def kwargs_only(f): return functools.wraps(f)(lambda self, **kwargs: f(self, **kwargs))
def renaming(f): return functools.wraps(f)(lambda self, a, b: f(self, a, b))
def naming(f): return functools.wraps(f)(lambda self, key, value: f(self, key=key, value=value))
def supplying(f): return functools.wraps(f)(lambda self, *args: f(self, 'link', *args))
def hiding(f): return lambda *args, **kwargs: f(*args, **kwargs)
def hiding_args_only(f): return lambda *args: f(*args)

class Binding:
    def __init__(self, f): self.f = f
    def __get__(self, client, cls=None): return functools.partial(self.f, client)

class Wrapping:
    def __init__(self, f): functools.update_wrapper(self, f)
    def __get__(self, client, cls=None): return types.MethodType(self, client)
    def __call__(self, *args): return self.__wrapped__(*args)
"""
WRITE = "def write(self, value, key): return [key, value]"
FIELDS = {"key": 1, "value": 2}
INIT = {"type": "init", "address": "h:1", "host": "h", "port": 1, "options": {}}
READABLE = [
    f"@wrapped\n {WRITE}",
    f"@args_only\n {WRITE}",
    f"@kwargs_only\n {WRITE}",
    f"@renaming\n {WRITE}",
    f"@naming\n {WRITE}",
    f"@Wrapping\n {WRITE}",
    f"@Wrapping\n @wrapped\n {WRITE}",
    f"@functools.lru_cache(None)\n {WRITE}",
    f"@functools.singledispatchmethod\n {WRITE}",
    f"@classmethod\n @wrapped\n {WRITE}",
    "@staticmethod\n def write(value, key): return [key, value]",
    "@args_only\n def write(self, value, key, /): return [key, value]",
    "@wrapped\n def write(self, value, *, key): return [key, value]",
    "write = functools.partialmethod(lambda self, table, value, key: [key, value], 't')",
]
"""The class shows the parameters of these methods."""
OTHERS = [
    f"@hiding\n {WRITE}",
    f"@Binding\n {WRITE}",
    "@supplying\n def write(self, link, value, key): return [key, value]",
    "@wrapped\n def write(self, k, v): return [k, v]",
    "def write(self, *args): return args",
    "def write(self, **fields): return [fields['key'], fields['value']]",
    "def __init__(self): self.write = lambda value, key: [key, value]",
    "def __getattr__(self, name): return lambda value=0, key=0: [key, value]",
    "@functools.cached_property\n def write(self): return lambda value, key: [key, value]",
]
CONSTRUCTOR = "def __init__(self, port, host, w=3): self.port, self.host, self.w = port, host, w"


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a runner for a class with this body, and its reply to `describe`."""
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setitem(sys.modules, "raftdeck_client", None)

    def load_one(body, head="class Client:"):
        (path := tmp_path / "client.py").write_text(f"{HEAD}\n{head}\n {body}\n")
        runner = Runner(str(path))
        return runner, runner.answer({"type": "describe", "options": {}})

    return load_one


def call(runner, kind, fields):
    assert runner.answer(INIT) == {"type": "init_ok"}
    reply = runner.answer({"type": kind, "arguments": fields, "result": "value"})
    return reply.get("value", reply)


@pytest.mark.parametrize("body", READABLE)
def test_a_decorated_method_is_described_without_self(load, body):
    assert load(body)[1]["methods"] == {"write": [["value", "key"], 2, 2]}


@pytest.mark.parametrize("body", READABLE + OTHERS)
def test_each_field_reaches_its_parameter(load, body):
    assert call(load(body)[0], "write", FIELDS) == [1, 2]


@pytest.mark.parametrize("decorator", ["", "@args_only\n ", "@hiding\n "])
def test_cas_may_reorder_its_documented_parameters(load, decorator):
    runner, _ = load(decorator + "def cas(self, new, old, key): return [key, old, new]")
    assert call(runner, "cas", {"key": 1, "from": 2, "to": 3}) == [1, 2, 3]


def test_the_order_of_hidden_parameters_is_not_guessed(load):
    runner, _ = load(f"@hiding_args_only\n {WRITE}\n read = hiding_args_only(lambda self, k: k)")
    reply = call(runner, "write", FIELDS)
    assert reply["code"] == MISTAKE
    assert "functools.wraps" in reply["text"]
    assert call(runner, "read", {"key": 1}) == 1


def test_a_cached_property_is_not_a_method(load):
    _, reply = load("@functools.cached_property\n def txn(self): raise OSError")
    assert reply["methods"] == {}


@pytest.mark.parametrize(
    ("head", "body"),
    [
        ("class Client:", f"@args_only\n {CONSTRUCTOR}"),
        ("class Client:", f"@kwargs_only\n {CONSTRUCTOR}"),
        ("class Client:", f"@Wrapping\n {CONSTRUCTOR}"),
        ("class Client:", f"def __new__(cls, *args, **kwargs): return object.__new__(cls)\n {CONSTRUCTOR}"),
        ("import typing\nclass Client(typing.NamedTuple):", "port: int\n host: str\n w: int = 3"),
        ("import msgspec\nclass Client(msgspec.Struct):", "port: Absent\n host: Absent\n w: Absent = 3"),
        ("import msgspec\nclass Client(msgspec.Struct, kw_only=True):", "w: Absent = 3\n url: Absent = ''\n port: Absent\n host: Absent"),
    ],
)  # fmt: skip
def test_a_constructor_gets_what_it_asks_for(load, head, body):
    runner, reply = load(f"{body}\n def ask(self): return [self.host, self.port, self.w]", head)
    assert reply["type"] == "describe_ok"
    assert call(runner, "ask", {}) == ["h", 1, 3]


def test_a_constructor_with_hidden_parameters_is_refused(load):
    _, reply = load("@hiding\n def __init__(self, address='another server'): pass")
    assert reply["code"] == MISTAKE
    assert "functools.wraps" in reply["text"]
