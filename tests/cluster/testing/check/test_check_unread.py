"""A verdict never rests on an event or a field that was not understood."""

import json

import pytest
from click.testing import CliRunner

from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.history import HistoryError
from cluster.testing.check.judge import JUDGES
from dashboard.cli.testing.check import check
from tests.cluster.testing.check.texts import verdict_of

STALE = [
    {"process": process, "type": type_, "f": f, "value": value}
    for process, type_, f, value in (
        (0, "invoke", "write", 3), (0, "ok", "write", 3), (0, "invoke", "write", 4),
        (0, "ok", "write", 4), (1, "invoke", "read", None), (1, "ok", "read", 3),
    )
]  # fmt: skip


def jsonl(events=STALE, **columns):
    """Write events as lines. A column gives a field for each event."""
    return "".join(
        json.dumps(event | {name: column[n] for name, column in columns.items()}) + "\n"
        for n, event in enumerate(events)
    )


def porcupine(asked, said, **more):
    return json.dumps(
        {"ClientId": 0, "Input": asked, "Call": 1, "Output": said, "Return": 2} | more
    )


MERGED = STALE[4:5] + STALE[:4] + STALE[5:]
"""In the order of these lines, the read is not stale."""
REFUSED = [
    (jsonl().replace("value", "val"), "line 1: .* field 'val'"),
    (jsonl().replace("value", "payload"), "line 1: .* field 'payload'"),
    (jsonl(STALE[4:], value=[None] * 2, seen=[None, 3]), "line 2: .* field 'seen'"),
    (jsonl(value=[3, 3, 4, 4, None, None], result=[None, "ok"] * 2 + [None, 3]), "field 'result'"),
    (jsonl(process=[0] * 4 + [None] * 2), "line 5: .* give the client a number"),
    (jsonl(process=[0] * 4 + [":final"] * 2), "line 5: .* give the client a number"),
    (jsonl(process=["nemesis"] * 4 + [1] * 2), "line 1: .* give the client a number"),
    (f"```json\n{jsonl()}```", "Markdown"),
    (jsonl(key="aaaaab"), "line 6: .* with another key"),
    (jsonl(register="aabbbb"), "line 1: unexpected field 'register'"),
    (jsonl(key=[*"aaaa", None, None], value=[3, 3, 4, 4, None, None]), "line 5: .* has no key"),
    (jsonl(value=[3, 3, 3, 4, None, 3]), "line 3: .* ends with another value"),
    (jsonl(STALE[:2], success=[None, False]), "line 2: .* 'success' says otherwise"),
    (jsonl(MERGED, time=[5, 1, 2, 3, 4, None]), "line 6: an event without 'time'"),
    ("0 :invoke :cas [nil 1]\n0 :ok :cas false", "line 1: .* refused cas"),
    ("0 :invoke :cas [7 [nil 1]]\n0 :ok :cas false", "line 1: .* refused cas"),
    ("0 :invoke :write x 3\n0 :ok :write x 3", "line 1: more than one value"),
    ('0 :invoke :read\n0 :ok :read\n"c" :invoke :read\n"c" :ok :read 3', "line 3: .* cannot be read"),
    (porcupine({"f": "read"}, {"Value": 3}), "field 'Value'"),
    (porcupine({"f": "read", "Key": "a"}, {"value": None}), "field 'Key'"),
    (porcupine({"f": "read"}, {}, value=3), "move it into"),
    (porcupine({"f": "read"}, {"value": 3, "failed": "false"}), "true or false"),
    (porcupine({"f": "read"}, {"error": "timeout"}), "has an error"),
    (porcupine({"f": "read"}, {}, Return=0), "before Call"),
    (porcupine({"f": "cas", "value": [None, 1]}, {"ok": False}), "'ok' says otherwise"),
    (jsonl(STALE[:2]) + porcupine({"f": "read"}, {"value": 3}), "line 3: .* mixed"),
    (porcupine({"f": "read"}, {"position": "x"}), "line 1: position must be an integer, got 'x'"),
    (porcupine({"f": "read"}, {"value": 7}, Return="2"), "Return must be an integer .*, got '2'"),
    (porcupine({"f": "read"}, 7), "Output must be an object or null, got 7"),
    (porcupine({"f": "read"}, {"value": 7}).replace("Output", "output"), "Return without Output"),
    ('{"process": 0, "type": "invoke", "f": "write", "Value": 1}', "a field 'Value'"),
    ('{"process": 0, "type": "invoke", "f": "write", "f": "read"}', "'f' is given twice"),
    ("{:process 0 :type :invoke :f :write :f :read}", "the same key twice"),
    ('{"process": 0, "type": "invoke", "value": ' + "[" * 300 + "]" * 300 + "}", "200 levels"),
]  # fmt: skip


@pytest.mark.parametrize(("text", "said"), REFUSED, ids=[said for _, said in REFUSED])
def test_an_ambiguous_history_is_refused_with_its_line(text, said):
    with pytest.raises(HistoryError, match=said):
        verdict_of(text)


FAULT = '{"process": "nemesis", "type": "info", "f": "kill", "targets": [1]}\n'
FAILING = {
    "namespaced value": jsonl().replace("value", "op/value"),
    "comment before an array": f"// run 7\n{json.dumps(STALE, indent=1)}",
    "seconds": jsonl(MERGED, time=[0.5, 0.1, 0.2, 0.3, 0.4, 1.0]),
    "fault without time": FAULT + jsonl(MERGED, time=[5, 1, 2, 3, 4, 6]),
    "fault without index": FAULT + jsonl(MERGED, index=[5, 1, 2, 3, 4, 6]),
    "index per client": jsonl(index=[0, 1, 2, 3, 0, 1]),
    "no index": jsonl(MERGED, index=[-1] * 6, time=[5, 1, 2, 3, 4, 6]),
    "values in completions": jsonl(value=[None, 3, None, 4, None, None]),
    "true is not 1": jsonl(value=[1, 1, True, True, None, 1]),
    "odd process": jsonl(process=["--1"] * 6),
    "field named history": "{:process 0 :type :invoke :f :read}"
    " {:process 0 :type :ok :f :read :value 3 :history []}",
}


@pytest.mark.parametrize("name", FAILING)
def test_a_wrong_read_fails_in_an_unusual_form(name):
    assert verdict_of(FAILING[name]) == "fail"


def test_extra_fields_and_events_are_named_and_change_nothing():
    text = """{:process 0 :type :invoke :f :read :node "n1" :client 7}
    {:process 0 :type :ok :f :read :value nil :node "n1" :client 7 :missing? true}
    {:process :admin :type :ok :f :compact}
    {:process 0 :type :invoke :f :write :value 1 :client 7}
    {:process 0 :type :ok :f :write :raft/index 9}
    {:process 0 :type :invoke :f :read :final? true}
    {:process 0 :type :info :f :read :exception {:via []}}"""
    assert verdict_of(text) == "pass"
    assert read_history(text.encode()).warnings == [
        "ignored unknown fields: 'client', 'missing?', 'raft/index'",
        "skipped 1 line whose process is not a client (line 3)",
    ]


@pytest.mark.parametrize("ends", [(17, 18), ("OK", "OK"), (True, True), (None, None)])
def test_writes_may_end_with_a_revision_or_an_acknowledgement(ends):
    assert verdict_of(jsonl(value=[3, ends[0], 4, ends[1], None, 4])) == "pass"


@pytest.mark.parametrize("model", ["eventual-counter", "counter"])
def test_the_final_reads_of_maelstrom_are_judged(model):
    text = """{:process 0 :type :invoke :f :add :value 2} {:process 0 :type :ok :f :add :value 2}
    {:process 0 :type :invoke :f :read :final? true}
    {:process 0 :type :ok :f :read :final? true :value %d}"""
    assert (verdict_of(text % 2, model), verdict_of(text % 0, model)) == ("pass", "fail")


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("field", ["process", "key", "value", "f", "error", "type", "\x1b[2J"])
def test_text_of_a_history_reaches_the_terminal_escaped(tmp_path, field):
    odd = "\x1b[2J\x9b\r\npass\ud800"
    path = tmp_path / "\x1b[2J"
    path.write_text(jsonl(**{field: [3, 3, 4, 4, None, odd] if field == "value" else [odd] * 6}))
    files = ["--html", str(tmp_path / "page"), "--export", "jsonl", str(tmp_path / "copy")]
    for model in JUDGES:
        result = CliRunner().invoke(check, [str(path), "-m", model, *files], color=True)
        assert not isinstance(result.exception, UnicodeError)
        said = result.output + str(result.exception)
        assert said.replace("\n", "").isprintable(), model
        assert "\npass" not in said


@pytest.mark.parametrize(("model", "seen"), [("eventual-set", [1]), ("eventual-counter", 1)])
def test_an_add_to_one_key_does_not_explain_a_final_read_of_another(model, seen):
    columns = {"f": ["add", "add", "read", "read"], "value": [1, 1, "final", seen]}
    assert verdict_of(jsonl(STALE[2:], key="aaaa", **columns), model) == "pass"
    assert verdict_of(jsonl(STALE[2:], key="aabb", **columns), model) == "fail"
