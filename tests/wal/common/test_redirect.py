"""Every kind of row in `wal.common.moved` works in every way in which Python finds a module."""

from __future__ import annotations

import runpy
import sys
from functools import reduce
from importlib import import_module
from importlib.util import find_spec

import pytest

from wal.common.moved import MOVED
from wal.common.redirect import Redirects

FILES = {
    "__init__": "",
    "system/__init__": "",
    "system/paths": "class Lock:\n    held = 1\n    def take(self): return 2\nRAN = __name__",
    "system/ports": "RAN = __name__",
    "gateways/__init__": "",
    "gateways/etcd/__init__": "",
    "gateways/etcd/kv": "RAN = __name__",
    "client/__init__": "",
    "client/store": "RAN = __name__",
    "bench/__init__": "",
    "bench/run": "from house.bench import rows\nRAN = __name__",
    "bench/rows": "",
    "spec": "class Door:\n    def __init__(self, width): self.width = width\ndef twice(n): return 2 * n",
}
TABLE = {
    "house.files": "house.paths",
    "house.paths": "house.system.paths",
    "house.etcd": "house.gateways.etcd",
    "house.etcd.store": "house.client.store",
    "house.gateway.ports": "house.system.ports",
    "house.bench": "house.bench.run",
    "house.spec:Lock": "house.paths",
    "house.paths:Latch": "house.paths:Lock",
    "house.paths:Lock.grab": "house.paths:Lock.take",
    "house.paths:Lock.taken": "house.paths:Lock.held",
    "house.spec:Door(size)": "house.spec:Door(width)",
    "house.spec:Door.size": "house.spec:Door.width",
    "house.spec:twice(count)": "house.spec:twice(n)",
    "house.split:Lock": "house.paths",
}
MODULES = {
    "house.files": "house.system.paths",
    "house.paths": "house.system.paths",
    "house.etcd.kv": "house.gateways.etcd.kv",
    "house.etcd.store": "house.client.store",
    "house.gateway.ports": "house.system.ports",
}


@pytest.fixture
def house(tmp_path, monkeypatch):
    for name, text in FILES.items():
        path = tmp_path / "house" / f"{name}.py"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    for left in ("etcd", "gateway"):  # git leaves these behind
        (tmp_path / "house" / left / "__pycache__").mkdir(parents=True)
    redirects = Redirects(TABLE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", [redirects, *sys.meta_path])
    redirects.add_old_names(import_module("house"))
    yield sys.modules["house"]
    for name in [name for name in sys.modules if name.partition(".")[0] == "house"]:
        del sys.modules[name]


@pytest.mark.parametrize("way", ["import", "from", "attribute"])
@pytest.mark.parametrize("old", MODULES)
def test_an_old_path_gives_the_very_same_module(house, old, way):
    package, _, last = old.rpartition(".")
    if way == "import":
        found = import_module(old)
    elif way == "from":
        found = getattr(__import__(package, fromlist=[last]), last)
    else:
        if old not in TABLE:  # as in any package, somebody must have imported the submodule
            import_module(MODULES[old])
        found = reduce(getattr, old.split(".")[1:], house)
    assert found is import_module(MODULES[old])
    assert found.RAN == found.__spec__.name == MODULES[old]


@pytest.mark.parametrize("old", [*MODULES, "house.bench"])
def test_an_old_path_runs_as_a_program(house, old):
    assert runpy.run_module(old, run_name="__main__")["RAN"] == "__main__"


def test_a_module_that_became_a_package_keeps_its_names(house):
    assert import_module("house.bench").RAN == "house.bench.run"


def test_single_names_move(house):
    lock = import_module("house.spec").Lock
    assert lock is house.system.paths.Lock is house.paths.Latch
    assert (lock().grab(), lock().taken) == (2, 1)


def test_an_argument_has_both_names(house):
    spec = import_module("house.spec")
    assert spec.twice(count=1) == spec.twice(n=1) == spec.twice(1) == 2
    door = spec.Door(size=3)
    door.size += 1
    assert door.width == 4
    with pytest.raises(TypeError, match="count"):
        spec.twice(count=1, n=2)


def test_a_module_without_a_file_exports_its_old_names(house):
    exec("from house.split import *", names := {})
    assert names["Lock"] is house.paths.Lock


def test_what_never_existed_is_still_an_error(house):
    with pytest.raises(ModuleNotFoundError, match=r"house\.etcd\.nothing"):
        import_module("house.etcd.nothing")
    for name in ("house", "house.spec", "house.bench"):
        assert not hasattr(import_module(name), "nothing")


def test_rows_in_a_circle_are_refused():
    with pytest.raises(ImportError, match="circle"):
        Redirects({"a.b": "a.c", "a.c": "a.b"}).resolve("a.b")


def test_every_row_of_the_table_leads_somewhere():
    for old, new in MOVED.items():
        module, _, name = old.partition(":")
        assert find_spec(module) is not None, old
        if name:
            reduce(getattr, name.partition("(")[0].split("."), import_module(module))
        else:
            assert find_spec(new) is not None, new


@pytest.mark.parametrize(
    "path",
    ["wal.cwal:read_entries", "wal.cwal:CwalEntry", "wal.faults:FaultBoard", "node.commands:put"],
)
def test_names_of_the_first_release_are_found(path):
    module, name = path.split(":")
    assert getattr(import_module(module), name).__name__ == name


def test_the_released_lines_of_keeps_blank_lines():
    from cluster.check.formats.text import lines_of

    assert list(lines_of(["a", "b\n\nc", "\n"])) == ["ab", "", "c", ""]
