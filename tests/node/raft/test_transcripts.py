"""Runs `scenarios/*.txt`, and compares what happens with what is written below each command.

`RAFTDECK_REWRITE=1` writes the files anew instead; read the difference before keeping it.
"""

import os
import re
from pathlib import Path

import pytest

from tests.node.raft.transcript_files import PAGE, SCENARIOS, perform


def headings(path: Path) -> list[tuple[str, str]]:
    """Return the title of each scenario in a file, and its source."""
    text = path.read_text(encoding="utf-8")
    return re.findall(r"(?m)^## (.*?) \(([^()]*)\)$", text)


@pytest.mark.parametrize("path", SCENARIOS, ids=[path.stem for path in SCENARIOS])
def test_a_scenario_happens_as_it_is_written(path: Path) -> None:
    written = path.read_text(encoding="utf-8")
    happened = perform(written)
    if os.environ.get("RAFTDECK_REWRITE"):
        path.write_text(happened, encoding="utf-8")
    else:
        assert happened == written


def test_a_scenario_that_differs_is_noticed() -> None:
    text = perform("# Two nodes.\n\n> cluster 2\n> campaign 1")
    assert "1>2 PreVote t1 last 0@0" in text
    assert perform(text) == text
    assert perform(text.replace("t1", "t2")) == text


def test_the_page_on_raft_leads_through_all_scenarios() -> None:
    """docs/explanation/raft.md has one section for each file of scenarios."""
    links = re.findall(
        r"(?m)^## .*\n\nScenarios: .*\((\.\./.*)\)$", PAGE.read_text(encoding="utf-8")
    )
    assert sorted((PAGE.parent / link).resolve() for link in links) == sorted(SCENARIOS)


def test_every_scenario_names_its_source() -> None:
    for path in SCENARIOS:
        for title, label in headings(path):
            assert label[0].isalpha(), f"{title}: no source"
