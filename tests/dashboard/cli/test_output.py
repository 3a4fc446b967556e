"""A verdict is broken between words on a terminal, and stays one line per fact elsewhere."""

import sys

import pytest

from dashboard.cli.common.output import fitted

REPORT = f"        report: /{'my runs/' * 12}report.html"
VERDICT = f"""pass    lin-kv, seed 1
        tested: node kill (1), disk powercut (1); read (69), write (30), cas (18); writes resumed 0.9 s after the last fault
{REPORT}"""


@pytest.mark.parametrize("is_piped", [False, True])
def test_only_a_terminal_gets_line_breaks_and_none_in_a_path(is_piped, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: not is_piped)
    broken = VERDICT.replace("cas (18)", "cas\n          (18)")
    assert fitted(VERDICT) == (VERDICT if is_piped else broken)


def test_a_row_of_a_table_continues_in_its_last_column(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "60")
    for stream in (sys.stdout, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    head = "        states        2 of 8      "
    assert fitted(f"{head}a node that has just restarted; all nodes").splitlines() == [
        f"{head}a node that has just",
        f"{' ' * len(head)}restarted; all nodes",
    ]
