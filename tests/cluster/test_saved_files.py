"""Each kind of file gives the same result in the forms in which editors and shells save it."""

import pytest

from cluster.bench import claims
from cluster.exits import CommandError
from dashboard.course import lesson

LESSON = min(lesson.LESSONS.glob("*.toml"))
KINDS = {
    "lesson": (lesson.load, LESSON.read_text(encoding="utf-8")),
    "results": (claims.read_results, claims.SHIPPED.read_text(encoding="utf-8")),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("encoding", "end"), [("utf-8-sig", "\r"), ("utf-16", "\r\n")])
def test_marks_and_line_ends_change_nothing(tmp_path, kind, encoding, end):
    read, text = KINDS[kind]
    path = tmp_path / "mine"
    path.write_text(text, encoding="utf-8")
    clean = read(path)
    path.write_text(f"\n{text}\n", encoding=encoding, newline=end)
    assert read(path) == clean


@pytest.mark.parametrize("kind", KINDS)
def test_another_encoding_is_refused_with_file_line_and_remedy(tmp_path, kind):
    (tmp_path / "mine").write_text("\nCrème", encoding="cp1252")
    with pytest.raises(CommandError, match=r"mine: .*line 2: .* save it as UTF-8"):
        KINDS[kind][0](tmp_path / "mine")


def test_a_lesson_cannot_send_escape_sequences(tmp_path):
    text = KINDS["lesson"][1].replace('title = "', r'title = "\u001b[2J', 1)
    (tmp_path / "mine").write_text(text, encoding="utf-8")
    assert lesson.load(tmp_path / "mine").title.startswith(r"\x1b[2J")
