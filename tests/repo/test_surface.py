"""Nothing that a release offered is gone. `python -m scripts.surface` adds new things to the list."""

from __future__ import annotations

import sys
from types import ModuleType

import click
import pytest

from dashboard.cli.main import main, raftdeck
from scripts import surface, surface_json


@pytest.mark.long(1, core=True)
def test_every_verb_option_and_name_of_the_list_is_still_there():
    facts = surface.listed()
    assert len(facts) > 3000, "the list has lost lines"
    assert surface.broken(facts, raftdeck) == []


@pytest.mark.process
@pytest.mark.long(3, core=True)
def test_every_json_field_of_the_list_is_still_there():
    found = surface_json.documents(main)
    assert list(found) == list(surface_json.LINES)
    assert surface_json.missing(surface.listed(), found) == []


def test_a_removed_option_is_noticed(monkeypatch):
    status = raftdeck.get_command(click.Context(raftdeck), "status")
    monkeypatch.setattr(status, "params", [x for x in status.params if "--wait" not in x.opts])
    facts = [fact for fact in surface.listed() if " raftdeck status " in fact]
    assert surface.broken(facts, raftdeck) == [
        "option raftdeck status --wait value: no such option"
    ]


@pytest.mark.parametrize(
    "fact",
    [
        "verb raftdeck kv nothing",
        "option raftdeck status --json value",
        "choice raftdeck sim run --profile nothing",
        "arguments raftdeck kv put 0 2",
        "arguments raftdeck down 0 9",
        "name wal:nothing",
        "name wal:Log.nothing",
        "name wal.nothing:Log",
    ],
)
def test_a_fact_that_does_not_hold_is_noticed(fact):
    assert len(surface.broken([fact], raftdeck)) == 1


@pytest.mark.parametrize(
    ("today", "problem"),
    [
        (lambda a, b=0, *, c=0: 0, ""),
        (lambda a, b=0, *, new=0, c=0: 0, ""),
        (lambda a, b=0, c=0: 0, "make the new parameter 'c' keyword-only"),
        (lambda a, b=0, new=0, *, c=0: 0, "make the new parameter 'new' keyword-only"),
        (lambda b, a=0, *, c=0: 0, "are now (b, a)"),
        (lambda a, *, b=0, c=0: 0, "are now (a)"),
        (lambda a, b=0: 0, "unexpected keyword argument 'c'"),
        (lambda a, b, *, c=0: 0, "missing a required argument: 'b'"),
        (lambda a, b=0, *, c=0, new: 0, "argument: 'new'"),
    ],
)
def test_a_signature_may_only_gain_optional_keywords(today, problem, monkeypatch):
    module = ModuleType("planted")
    module.f = today
    monkeypatch.setitem(sys.modules, "planted", module)
    found = surface.broken(["call planted:f (a, b=, *, c=)"], raftdeck)
    assert [problem in text for text in found] == ([True] if problem else [])


@pytest.mark.parametrize(
    ("document", "is_gone"),
    [
        ({"nodes": [{"term": 1, "new": 2}]}, False),
        ({"nodes": []}, False),
        ({"nodes": [{"epoch": 1}]}, True),
        ({"nodes": 3}, True),
        ({}, True),
    ],
)
def test_a_removed_json_field_is_noticed(document, is_gone):
    facts = ["json status | .nodes.[].term"]
    assert surface_json.missing(facts, {"status": [document]}) == (facts if is_gone else [])
