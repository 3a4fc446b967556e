"""`raftdeck load --rate` says what it did not send, and which option limited it."""

from dataclasses import fields, replace

import pytest

from cluster.emulator.load.plan import OUTSTANDING_MAX
from cluster.emulator.load.run import LoadReport
from dashboard.cli.testing.load import _print


@pytest.mark.parametrize(
    ("outstanding", "end"), [(1, "reach with --outstanding 1"), (OUTSTANDING_MAX, "reach")]
)
def test_an_overload_names_outstanding_only_if_the_user_lowered_it(outstanding, end, capsys):
    empty = LoadReport(**{field.name: 0 for field in fields(LoadReport)})
    _print(replace(empty, outstanding=outstanding, unsent=4_937), as_json=False)
    line = capsys.readouterr().err.splitlines()[-1]
    assert line == f"4,937 more were not sent: --rate is above what this run could {end}"
