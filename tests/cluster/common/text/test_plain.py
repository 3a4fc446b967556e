"""Text is read as people save it, and shown without its control characters."""

import gzip
import io
import itertools

import pytest

from cluster.common.text.plain import (
    DEPTH_MAX,
    RecordSplitter,
    TextError,
    decode_text,
    lines_of,
    parse_json,
    parse_toml,
    pieces_of,
    printable,
    read_text,
)

TEXT = "name = 'Crème 🍕'\n\nnodes = 5\n"


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_every_form_gives_the_same_text_whole_and_in_pieces(monkeypatch, encoding, mark, end):
    content = ((mark + TEXT.replace("\n", end)) * 2).encode(encoding)
    assert decode_text(content, "f") == TEXT * 2
    for size in range(2, 30):
        monkeypatch.setattr("cluster.common.text.plain.PIECE_BYTES", size)
        assert "".join(pieces_of(io.BytesIO(content), "f")) == TEXT * 2


@pytest.mark.parametrize(
    ("content", "near"),
    [
        ("a\nCrème\n".encode("cp1252"), r"a\\nCr\\xe8me"),
        ("a\nb".encode("utf-16")[:-1], "b"),
        (gzip.compress(b"a", mtime=0), r"\\x1f\\x8b"),
    ],
)
def test_other_bytes_are_refused_with_the_place_and_the_remedy(content, near):
    with pytest.raises(
        TextError, match=rf"f: it is not text in UTF-8 or UTF-16 \(near .{near}.* save it as UTF-8"
    ):
        list(pieces_of(io.BytesIO(content), "f"))


def test_blank_lines_are_left_out_and_the_others_keep_their_numbers():
    assert list(lines_of(["a", "b\n\n \t\nc", "\nd"], "f")) == [(1, "ab"), (4, "c"), (5, "d")]


def test_an_endless_line_is_refused_at_the_limit():
    with pytest.raises(TextError, match=r"f: line 2: .* limit of 1,000 characters"):
        list(lines_of(itertools.chain(["a\n"], itertools.repeat("x" * 99)), "f", limit=1000))


def test_a_large_file_is_refused_at_the_limit(tmp_path):
    (tmp_path / "f").write_text("x" * 11)
    assert read_text(tmp_path / "f", limit=11) == "x" * 11
    with pytest.raises(TextError, match="the limit is 10 bytes"):
        read_text(tmp_path / "f", limit=10)


@pytest.mark.parametrize("depth", [DEPTH_MAX + 1, 100_000])
def test_deep_nesting_is_refused_with_the_limit(depth):
    assert parse_json("[" * DEPTH_MAX + "]" * DEPTH_MAX, "f")
    nested = "[" * depth + "]" * depth
    cases = (parse_json, nested), (parse_toml, f"a = {nested}"), (parse_toml, "a." * depth + "a=1")
    for parse, text in cases:
        with pytest.raises(TextError, match=f"f: .* the limit is {DEPTH_MAX} levels"):
            parse(text, "f")


def test_a_repeated_field_is_refused():
    with pytest.raises(TextError, match="'seed' is given twice"):
        parse_json('{"seed": 1, "seed": 2}', "f")


def test_control_characters_are_shown_as_escapes():
    assert printable("a\x1b[2J\x9b\r\n\u202e\udc80") == r"a\x1b[2J\x9b\r\n\u202e\udc80"
    assert printable(b"\xff\x07\t\n", keep="\n\t") == "\\xff\\x07\t\n"
    assert printable("Crème\xa0👩\u200d💻 日本") == "Crème\xa0👩\u200d💻 日本"


def split(content, size, **options):
    splitter = RecordSplitter("f", limit=40, **options)
    blocks = [content[at : at + size] for at in range(0, len(content), size)]
    return [record for block in (*blocks, b"") for record in splitter.split(block)], splitter


@pytest.mark.parametrize("size", [1, 1000])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_records_of_text_are_the_same_in_every_form(encoding, end, size):
    records, splitter = split(
        ("k1,é\n \n" + "k2,b\n" * 20).replace("\n", end).encode(encoding), size
    )
    assert records == ["k1,é".encode()] + [b"k2,b"] * 20
    assert splitter.blank.describe("without text") == "1 line without text (line 2)"


@pytest.mark.parametrize("size", [1, 1000])
@pytest.mark.parametrize("first", [b"\x08\x01\r", b"\x80\r", b"a\0b\0\r"])
def test_binary_records_stay_as_they_are(first, size):
    records, splitter = split(b"text\n" + first + b"\n\na\r\nb\rc", size)
    assert (records, splitter.binary_from) == ([b"text", first, b"", b"a\r", b"b\rc"], 2)


def test_carriage_returns_end_records_in_a_text_without_newlines():
    assert split(b"a\rb\r", 1)[0] == [b"a", b"b"]
    assert split(b"\x80\rb", 1)[0] == [b"\x80\rb"]


def test_raw_records_keep_marks_carriage_returns_and_blank_lines():
    assert split(b"\xff\xfea\r\n\n \n", 1, raw=True)[0] == [b"\xff\xfea\r", b"", b" "]


def test_a_record_that_is_too_long_names_its_line():
    with pytest.raises(TextError, match="f: line 2: it is longer than the 40 bytes"):
        split(b"a\n" + b"x" * 100, 7)


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["UTF-16", "UTF-32"])
def test_produce_recodes_a_marked_input_and_says_so(tmp_path, capsys, encoding, end):
    from dashboard.cli.streams.dlog_records import _lines

    (tmp_path / "in").write_bytes(f"ab{end}c".encode(encoding))
    with (tmp_path / "in").open("rb") as source:
        assert [x for records in _lines(source, raw=False) for x in records] == [b"ab", b"c"]
    assert capsys.readouterr().err.count(f"read as {encoding}; --raw keeps the bytes") == 1
