"""Rows keep their width on the screen, whatever characters they hold."""

import pytest
from rich.cells import cell_len

from dashboard.presenter.pages.sql import chart_lines
from dashboard.presenter.text import ascii_row, box, cut, fit, plain, printable, width_of, wrapped

TEXTS = [
    "日本語のキー",
    "a日b本 c 한국어",
    "🙂 x",
    "e\u0301\x1b[2J\0日\x9b",
    "👩\u200d💻❤\ufe0f",
    "plain",
]


def on_screen(row):
    return cell_len(printable(plain(row)))


def test_wide_characters_stay_and_control_characters_do_not():
    assert printable("日本 é ▲") == "日本 é ▲"
    assert printable("\x1b\0\x9b\n\u202e\u0301\u05d0\udc80\u2028") == "?" * 9
    assert ascii_row((("日本 ▲", "text"),)) == (("???? ^", "text"),)


@pytest.mark.parametrize("text", TEXTS)
def test_a_row_that_is_cut_or_filled_has_the_wanted_width(text):
    row = ((text, "text"), (text, "dim"))
    whole = width_of(row)
    assert whole == on_screen(row) == on_screen(ascii_row(row))
    for end in range(whole + 1):
        assert on_screen(fit(row, end)) == end
        assert {on_screen(line) for line in box(row, [row], end + 6, 3, text)} == {end + 6}
        for start in range(end + 1):
            assert on_screen(cut(row, start, end)) == end - start


@pytest.mark.parametrize("text", TEXTS)
def test_wrapping_loses_no_character(text):
    for width in range(4, 20):
        rows = wrapped(((text * 3, "text"),), width, indent=2)
        assert max(map(on_screen, rows)) <= width
        shown = printable("".join(map(plain, rows)))
        assert shown.replace(" ", "") == printable(text * 3).replace(" ", "")


def test_the_columns_and_bars_of_a_query_line_up():
    assert chart_lines(["名", "数"], [("日本語", 2), ("abc", 1)], 22) == [
        "名      数",
        "日本語   2  ██████████",
        "abc      1  █████",
    ]
