"""Holds the list of promises against the manual and against the mutants."""

import re

import pytest

from tests.planted.promises import listed
from tests.planted.promises.listed import NO_PROMISE, PROMISES, SERVER
from tests.planted.promises.run import CASES, verdict_of
from tests.planted.verdict_rows import RIGHT, STAND_INS
from tests.support.paths import ROOT

ALL = [one for promises in PROMISES.values() for one in promises]


def page(name):
    text = (ROOT / f"docs/reference/{name}.md").read_text("utf-8")
    return re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", re.sub(r"(?s)```.*?```", "", text))


def section(name, title):
    return page(name).split(f"\n## {title}\n")[1].split("\n## ")[0]


def rows(text, head):
    lines = text.split(f"| {head} |")[1].split("\n\n")[0].splitlines()[2:]
    return [line.strip("| ").split(" | ") for line in lines]


def sentences(text):
    return re.split(r"(?<=\.) ", " ".join(text.split()))


def passages():
    """Yield what the manual demands, with the workload that it belongs to."""
    for title in ("For raftdeck's own nodes", "For your own node", "Only for your own client"):
        for cell, _, promise, _ in rows(section("workloads", title), "workload"):
            name = cell.strip("`")
            workload = f"client {name}" if title.endswith("client") else name
            yield workload, promise
            if "your own" in title:
                yield workload, section("workload-messages", name)
    rules = section("clients", "Locks, queues and banks")
    yield from ((f"client {x[0].strip('`')}", x[1]) for x in rows(rules, "Workload"))
    yield from ((SERVER, x) for x in sentences(rules) if " must " in x)
    yield from ((SERVER, x[0]) for x in rows(page("chaos-tests"), "A pass needs"))
    yield from ((SERVER, x[1]) for x in rows(page("chaos-tests"), "Check"))
    yield SERVER, re.search(r"(?s)The verdict is `pass` if.*?\n\n", page("servers"))[0]


def quotes(promises):
    return [quote for one in promises for quote in one.quotes.split(" | ")]


def test_every_sentence_of_the_manual_has_a_mutant_or_is_no_promise():
    unlisted = [
        f"{workload}: {sentence}"
        for workload, text in passages()
        for known in [(*quotes(ALL if workload == SERVER else PROMISES[workload]), *NO_PROMISE)]
        for sentence in sentences(text)
        if not any(quote in sentence for quote in known)
    ]
    assert not unlisted, "add to tests/planted/promises/listed.py:\n" + "\n".join(unlisted)


def test_every_quote_is_in_the_manual():
    names = ("workloads", "workload-messages", "clients", "own-workloads", "chaos-tests", "servers")
    manual = " ".join(" ".join(map(page, names)).split())
    assert [quote for quote in (*quotes(ALL), *NO_PROMISE) if quote not in manual] == []


def test_every_wrong_stand_in_breaks_a_promise():
    named = {x for one in ALL if isinstance(one, listed.Rows) for x in one.names.split()}
    assert named == {row.name for row in STAND_INS if row.truth != RIGHT}


def test_the_other_mutants_exist_and_the_planted_bugs_fail_their_checks():
    failed = {x[0].strip("`"): x[-1].split(", ") for x in rows(page("planted-bugs"), "scenario")}
    tests = "".join(x.read_text("utf-8") for x in ROOT.glob("tests/cluster/**/test_*.py"))
    for one in ALL:
        assert not isinstance(one, listed.Bug) or one.found_as in failed[one.scenario]
        assert not isinstance(one, listed.Tested) or f"def {one.test}(" in tests


@pytest.mark.long(3)
@pytest.mark.parametrize(("workload", "flaw"), CASES, ids=lambda x: getattr(x, "name", x))
def test_a_right_server_passes_and_each_flaw_is_found_by_its_judge(workload, flaw):
    assert verdict_of(workload, flaw, 1) == ("fail" if flaw else "pass")
