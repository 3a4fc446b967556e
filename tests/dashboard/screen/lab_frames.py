"""Scripted frames for the tests of the laboratory."""

from dataclasses import replace

from cluster.emulator.status.events import Event
from cluster.emulator.status.knobs import Knobs, LoadFigures
from dashboard.presenter.pages.lab.knobs import controls
from dashboard.presenter.screen import compose, screen_text
from dashboard.presenter.view import Size


def go_on(
    rig, seconds=1, *, event=None, writes=200, lost=0, writing=0, acked=0, guests=False, **knobs
):
    last = rig.source.latest()
    events = last.events
    if event:
        events += (Event(100 + len(events), last.unix_ms + 1, "user", event[0], None, event[1]),)
    nodes = tuple(
        replace(
            part, rates=part.rates and replace(part.rates, writes_per_s=writes * (part.node == 2))
        )
        for part in last.nodes
    )
    load = LoadFigures(p50_ms=64_000 / writes, p99_ms=400, lost=lost, writers=writing, acked=acked)
    new = replace(last, nodes=nodes, events=events, knobs=Knobs(**knobs), load=load, guests=guests)
    steps = range(1, 2 * seconds + 1)
    rig.source.extend(replace(new, unix_ms=last.unix_ms + 500 * step) for step in steps)
    rig.run()


def screen(rig, size=(80, 24)):
    deck = rig.controller
    return screen_text(compose(deck.picture, deck.view, Size(*size), deck.page_inputs))


def tuned(rig):
    return [changes for verb, changes in rig.runner.did if verb == "tune"]


def to(name):
    return ["down"] * controls(None).index(name)


def show(rig, **fields):
    last = rig.source.latest()
    rig.source.extend(replace(last, unix_ms=last.unix_ms + 500 * x, **fields) for x in range(1, 5))
    rig.run()
