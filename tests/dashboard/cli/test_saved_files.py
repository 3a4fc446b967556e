"""Each kind of file gives the same result in the forms in which editors and shells save it."""

import json

import pytest

from cluster.bench.claims import claims
from cluster.client.dlog.reader import Entry
from cluster.common.exits import CommandError
from dashboard.cli.streams import dlog_records
from dashboard.course import catalogue, lesson

LESSON = catalogue.find("ids")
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
def test_another_encoding_is_refused_with_file_place_and_remedy(tmp_path, kind):
    (tmp_path / "mine").write_text("\nCrème", encoding="cp1252")
    with pytest.raises(
        CommandError, match=r"mine: .*not text in UTF-8 .*Cr.xe8me.* save it as UTF-8"
    ):
        KINDS[kind][0](tmp_path / "mine")


def test_a_lesson_cannot_send_escape_sequences(tmp_path):
    text = KINDS["lesson"][1].replace('title = "', r'title = "\u001b[2J', 1)
    (tmp_path / "mine").write_text(text, encoding="utf-8")
    assert lesson.load(tmp_path / "mine").title.startswith(r"\x1b[2J")


def test_produce_reads_text_and_names_what_it_skips(tmp_path, capsys):
    (tmp_path / "in").write_text("k1,a\n\nk2,b\n", encoding="utf-8-sig", newline="\r\n")
    with (tmp_path / "in").open("rb") as source:
        records = [record for block in dlog_records._lines(source, raw=False) for record in block]
    assert records == [b"k1,a", b"k2,b"]
    assert "skipped 1 line without text (line 2)" in capsys.readouterr().err


def test_consume_escapes_records_for_a_terminal():
    value = "a\x1b[2J\x9b\té"
    entry = Entry(
        **dict.fromkeys(Entry.__struct_fields__, 0) | {"key": None, "value": value.encode()}
    )
    shown = dlog_records._terminal_line(entry, {"as_json": False, "long": False})
    assert shown.decode() == "a\\x1b[2J\\x9b\té"
    document = dlog_records._terminal_line(entry, {"as_json": True}).decode()
    assert document.isprintable()
    assert json.loads(document)["value"] == value
