"""Histories as people save them: the same verdict in every form, and none that rests on a lost line."""

import io

import pytest
from click.testing import CliRunner

from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.formats.exports import EXPORTS
from cluster.testing.check.formats.read_json import model_of
from cluster.testing.check.history import HistoryError
from cluster.testing.check.sample import SampleSpec, sample_history
from dashboard.cli.testing.check import check
from tests.cluster.testing.check.texts import exported

LOG = "".join(
    f"INFO  jepsen.util - {event}\n"
    for event in ("0\t:invoke\t:write\t1", "0\t:ok\t:write\t1", "1\t:invoke\t:read\tnil")
)
END = "INFO  jepsen.util - 1\t:ok\t:read\t1\n"


@pytest.mark.parametrize("kind", [*EXPORTS, "log"])
@pytest.mark.parametrize(("encoding", "end"), [("utf-8-sig", "\r"), ("utf-16", "\r\n")])
def test_a_history_is_the_same_however_it_was_saved(kind, encoding, end):
    history = sample_history(SampleSpec(10))
    text = LOG + END if kind == "log" else exported(history, kind, "register")
    saved = text.replace("\n", end).encode(encoding)
    assert read_history(saved) == read_history(text.encode())
    assert model_of(saved) == ("register" if kind == "jsonl" else None)


@pytest.mark.parametrize(
    "line",
    [
        "INFO  jepsen.util - 1\t:OK\t:read\t7",
        "INFO  jepsen.util - 1\t:okay\t:read\t7",
        "INFO  jepsen.util - 1 ok read 7",
        "INFO  jepsen.util - 1,:ok,:read,7",
        "INFO  jepsen.util - \t:ok\t:read\t7",
        "INFO  jepsen.util - :one\t:ok\t:read\t7",
        "INFO  jepsen.util - 2\t:invoke\t:read\tnil INFO  jepsen.util - 1\t:ok\t:read\t7",
        "INFO  jepsen.util - 1\t",
        "INFO  jeps",
        "{:process 1, :type :ok, :f :read, :value 7}",
    ],
)
def test_a_line_that_may_be_an_event_is_refused(line):
    with pytest.raises(HistoryError, match=r"^line 4: "):
        read_history((LOG + line).encode())


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_other_lines_of_a_log_are_counted_and_named(tmp_path, flags):
    text = f"Run 7\n{LOG}WARN  jepsen.core - slow\n\n{END}Everything looks good!\n"
    (tmp_path / "log").write_text(text)
    result = CliRunner().invoke(check, [str(tmp_path / "log"), "-m", "register", *flags])
    assert "pass" in result.stdout
    assert "skipped 3 lines without an event (lines 1, 5, 8)" in result.stderr


def test_json_lines_may_begin_with_a_comment():
    history = read_history(b'# run 7\n{"process": 0, "type": "invoke", "f": "read"}')
    assert [operation.line for operation in history.operations] == [2]


@pytest.mark.parametrize("begin", [b'{"process": "', b"0 :invoke :write "])
def test_a_long_line_is_refused_before_its_end_is_read(monkeypatch, begin):
    monkeypatch.setattr("cluster.testing.check.formats.text._WORD_MAX", 1 << 20)
    stream = io.BytesIO(begin + b"x" * (4 << 20))
    monkeypatch.setattr(stream, "close", lambda: None)
    with pytest.raises(HistoryError, match=r"line 1: .* limit of 1,048,576 characters"):
        read_history(stream)
    assert stream.tell() < 2 << 20
