"""Holds a system's page of the manual against its table of known differences."""

import re

from tests.support.paths import ROOT


def assert_manual_lists_known(system):
    page = (ROOT / f"docs/how-to/{system.api}.md").read_text("utf-8")
    section = page.split("## What still passes wrongly\n")[1].split("\n## ")[0]
    items = {" ".join(item.split()) for item in re.findall(r"(?m)^- (.*(?:\n  .*)*)", section)}
    assert system.version in section, f"the list must name version {system.version}"
    wrong = items ^ {row.manual for row in system.known if row.passes_wrongly}
    assert not wrong, f"only in the manual, or only in the table: {wrong}"
    page += (ROOT / f"docs/reference/{system.api}-api.md").read_text("utf-8")
    absent = [row.manual for row in system.known if row.manual not in " ".join(page.split())]
    assert not absent, f"not in the manual: {absent}"
