"""Users' text is laid out by its cells. Rich's measure is the oracle."""

import pytest
from rich.cells import cell_len

from cluster.common.text import widths
from cluster.emulator.status.tables import aligned

TEXTS = [
    "リーダーは、n1 のログに追加します。",
    "리더가 로그에 추가",
    "cafe\u0301 🙂 averyverylongword",
]


@pytest.mark.parametrize("text", TEXTS)
def test_cut_and_padded_text_fits_its_width(text):
    for width in range(8, 40):
        for line in (widths.clip(text, width), widths.shorten(text, width)):
            pads = widths.ljust, widths.rjust, widths.center
            assert {cell_len(pad(line, width)) for pad in pads} == {width}


def test_lines_break_at_spaces_and_not_at_hyphens():
    assert widths.wrap("use the --power-loss option", 16, "  ") == [
        "use the",
        "  --power-loss",
        "  option",
    ]


def test_the_columns_of_a_table_line_up_after_wide_letters():
    assert aligned(["A", "B"], [["日本", "1"], ["x", "2"]]) == "A     B\n日本  1\nx     2"
