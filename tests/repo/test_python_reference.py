"""The exports are complete, and their reference is current. test_packaging.py runs its examples."""

import pytest

from dashboard import public
from dashboard.public._exports import HOMES
from scripts import reference
from scripts.python_reference import pages
from scripts.python_reference.interface import Interface

pytestmark = pytest.mark.long(3, core=True)


def test_whatever_a_public_function_takes_returns_or_raises_is_exported():
    assert list(Interface().missing()) == [], (
        "add the type to dashboard/public/_exports.py, or the member to scripts/python_reference/internal.py"
    )


@pytest.mark.parametrize(
    ("name", "user"),
    [
        ("OpenOptions", "Log.open"),  # a parameter
        ("ClientConfig", "Client.__init__"),
        ("Outcome", "Client.put_nowait"),  # inside a result
        ("KeyValue", "GetResult.item"),  # a field
        ("NetVerbs", "LocalCluster.net"),  # an attribute without an annotation
        ("Get", "Client.submit"),  # behind two aliases
        ("Event", "LocalCluster.mark"),  # from a module that is imported late
        ("ActionResult", "NodeVerbs.kill"),  # only for type checkers
        ("TrimmedError", "Consumer.poll"),  # in a docstring
        ("UnsupportedFaultError", "LocalCluster.messages"),  # only in a `raise`
    ],
)
def test_a_missing_export_is_noticed(name, user):
    missing = Interface({x: home for x, home in HOMES.items() if x != name}).missing()
    assert (user, name) in {(where, what.rpartition(".")[2]) for where, what in missing}


def test_the_errors_that_inherit_from_an_export_are_exported():
    errors = {getattr(public, name) for name in HOMES if name.endswith("Error")}
    modules = {error.__module__ for error in errors}
    next_leaders = {next_leader for error in errors for next_leader in error.__subclasses__()}
    assert [
        x for x in next_leaders - errors if x.__module__ in modules and x.__name__[0] != "_"
    ] == []


def test_the_python_reference_is_current():
    written = {path.name: path.read_text("utf-8") for path in pages.DIRECTORY.iterdir()}
    wanted = pages.pages()
    stale = sorted(name for name in written | wanted if written.get(name) != wanted.get(name))
    assert not stale, f"run: {reference.COMMAND}"
