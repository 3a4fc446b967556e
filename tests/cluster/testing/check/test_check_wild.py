"""Histories as they are met in the wild: each form means what the plain one means."""

import pytest

from cluster.testing.check.budget import Budget
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.history import HistoryError
from cluster.testing.check.judge import Rules, judge
from tests.cluster.testing.check.texts import edn_of, verdict_of

PLAIN = """
{:type :invoke, :f :write, :value 3, :process 1, :time 4, :index 0}
{:type :info, :f :write, :value 3, :process 1, :time 5, :index 1, :error :timeout}
{:type :info, :f :start, :value [:isolated {"n1" #{"n2" "n3"}}], :process :nemesis, :time 6, :index 2}
{:type :invoke, :f :cas, :value [3 4], :process 2, :time 7, :index 3}
{:type :ok, :f :cas, :value [3 4], :process 2, :time 8, :index 4}
{:type :invoke, :f :read, :value nil, :process 0, :time 9, :index 5}
{:type :ok, :f :read, :value 4, :process 0, :time 10, :index 6}
"""


def by_text(text: str) -> str:
    for word in ("type", "f", "process", "value", "time", "index"):
        text = text.replace(f":{word} ", f'"{word}" ')
    return text


FORMS = {
    "plain": PLAIN,
    "records": PLAIN.replace("{:type", "#jepsen.history.Op{:type"),
    "a vector of records": f"#jepsen.history.History [{PLAIN}]",
    "tagged maps in a vector": "["
    + PLAIN.replace("{:type", "#jepsen.history.Op{:type")
    + "]\n; end",
    "namespaced maps": PLAIN.replace("{:type", "#:jepsen{:type"),
    "namespaced names": PLAIN.replace(":process", ":jepsen.op/process"),
    "namespaced operations": PLAIN.replace(":f :", ":f :register/"),
    "texts as keys": by_text(PLAIN),
    "texts as keys and values": by_text(PLAIN).replace('"type" :ok', '"type" "ok"'),
    "texts as keys, in a vector": f"[{by_text(PLAIN)}]",
    "comments": f"; begins\n{PLAIN.replace(', :time', ' #_ ignored , :time')};; ends\n",
    "objects of the JVM": PLAIN.replace(
        ":error :timeout", ':error #object[java.net.Socket 0x3f1a "s"] :rate 1/2 :left ##Inf'
    ),
    "a nemesis of nil": PLAIN.replace(":process :nemesis", ":process nil"),
    "other words": PLAIN.replace(":f :read", ":f :r").replace(":f :write", ":f :w"),
    "a map that holds them": f"{{:history [{PLAIN}] :results {{:valid? true}}}}",
    "lines that end as elsewhere": "\ufeff" + PLAIN.replace("\n", "\r\n"),
    "a log": """
INFO  jepsen.util - 1\t:invoke\t:write\t3
INFO  jepsen.util - 1\t:info\t:write\t3\tjava.net.ConnectException: refused (Connection "x
INFO  jepsen.util - :nemesis\t:info\t:start\t[:isolated {"n1" #{"n2" "n3"}}]
2021-02-16 10:07:32,344{GMT}\tINFO\t[jepsen worker 2] jepsen.util: 2\t:invoke\t:cas\t[3 4]
2021-02-16 10:07:32,345{GMT}\tINFO\t[jepsen worker 2] jepsen.util: 2\t:ok\t:cas\t[3 4]
0\t:invoke\t:read\tnil
0\t:ok\t:read\t4
""",
}


@pytest.mark.parametrize("name", FORMS)
def test_every_form_says_what_the_plain_one_says(name: str) -> None:
    history = read_history(FORMS[name].encode())
    assert [op.status.value for op in history.operations] == ["info", "ok", "ok"]
    assert [op.argument for op in history.operations] == [3, (3, 4), None]
    assert len(history.nemesis) == 1
    assert verdict_of(FORMS[name]) == "pass"
    wrong = FORMS[name]
    for right in (":read, :value 4", ':read, "value" 4', ":read\t4", ":register/read, :value 4"):
        wrong = wrong.replace(right, right[:-1] + "5")
    wrong = wrong.replace(":f :r, :value 4", ":f :r, :value 5")
    assert wrong != FORMS[name]
    assert verdict_of(wrong) == "fail"


@pytest.mark.parametrize("tag", ["", "#jepsen.independent.Tuple ", "#clojure.lang.MapEntry "])
def test_values_with_their_keys_are_taken_apart(tag: str) -> None:
    text = edn_of(f"write {tag}[:x 1]; cas {tag}[:x [1 2]]")
    assert verdict_of(text, "cas") == "pass"
    assert verdict_of(text.replace("[1 2]", "[3 2]"), "cas") == "fail"


def test_a_key_value_log_whose_process_crashes_without_a_return() -> None:
    text = """
    {:process 0, :type :invoke, :f :put, :key "0", :value "a"}
    {:process 0, :type :ok, :f :put, :key "0", :value "a"}
    {:process 2, :type :invoke, :f :append, :key "0", :value "b"}
    {:process 3, :type :invoke, :f :get, :key "0", :value nil}
    {:process 3, :type :ok, :f :get, :key "0", :value "ab"}
    """
    assert verdict_of(text, "kv-append") == "pass"
    assert verdict_of(text.replace('"ab"', '"abb"'), "kv-append") == "fail"


ELLE = """
{:index 0, :type :ok, :value [[:append :x 1] [:r :y [1]]]}
{:index 1, :type :ok, :value [[:append :y 1] [:r :x [1]]]}
"""


def test_transactions_without_their_beginnings_are_judged_by_what_they_saw() -> None:
    history = read_history(ELLE.encode())
    assert "has no invocation" in history.warnings[0]
    judgement = judge(history, "list-append", Rules(Budget()))
    assert judgement.verdict.value == "fail"
    assert "G1c" in judgement.findings[0].reason
    assert verdict_of(ELLE.replace("[:r :x [1]]", "[:r :x []]"), "list-append") == "pass"


def test_transactions_that_end_without_a_word() -> None:
    text = """
    {:process 0 :type :invoke, :value [[:append :x 1]]}
    {:process 0 :type :info, :value nil}
    {:process 1 :type :invoke, :value [[:r :x nil]]}
    {:process 1 :type :ok, :value [[:r :x [1]]]}
    """
    assert verdict_of(text, "list-append") == "pass"
    assert verdict_of(text.replace(":info", ":fail"), "list-append") == "fail", "an aborted read"


def test_times_in_fractions_leave_the_order_to_the_lines() -> None:
    text = '{"process":0,"type":"invoke","f":"read","time":0.5}\n'
    text += '{"process":0,"type":"ok","f":"read","value":null,"time":0.25}\n'
    assert verdict_of(text) == "pass"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('{"process":0,"type":"invoke","f":"write","value":' + "[" * 100_000, "nested too deep"),
        ('{"process":0,"type":"invoke","f":"write","value":' + "9" * 5_000 + "}", "4,300 digits"),
        ("{:process 0 :type :invoke :f :write :value " + "9" * 5_000 + "}", "9…' is not valid EDN"),
    ],
)
def test_what_no_history_holds_is_refused_in_a_short_sentence(text: str, words: str) -> None:
    with pytest.raises(HistoryError, match=words) as raised:
        read_history(text.encode())
    assert len(str(raised.value)) < 120


def test_json_events_may_be_held_by_an_object_and_lines_be_comments() -> None:
    events = (
        '{"process":0,"type":"invoke","f":"read","value":null}',
        '{"process":0,"type":"ok","f":"read","value":1}',
    )
    assert verdict_of(f'{{"history": [{events[0]},\n {events[1]}]}}') == "fail"
    assert verdict_of(f"{events[0]}\n# a remark\n// another\n{events[1]}\n") == "fail"
    with pytest.raises(HistoryError, match="an event must be"):
        read_history(b'{"history": [1]}')


KEYED = "write [1 5]; read [2 nil]; read [1 nil]>[1 5]; cas [1 [5 6]]"
VERSIONED = (
    "write [0 [nil 1]]>[0 [1 1]]; read [0 [nil nil]]>[0 [1 1]]; cas [0 [nil [1 2]]]>[0 [2 [1 2]]]"
)
PAIRS = "write [1 2]; cas [[1 2] [3 4]]"
"""This cas looks like `[key [old new]]`; that nobody reads a key tells them apart."""


@pytest.mark.parametrize(
    ("model", "operations", "right", "wrong"),
    [
        ("cas", f"{KEYED}; read [1 nil]>[1 X]", "6", "5"),
        ("cas", f"{VERSIONED}; read [0 [nil nil]]>[0 [2 X]]", "2", "1"),
        ("cas", f"{PAIRS}; read nil>X", "[3 4]", "[1 2]"),
        ("cas", "cas [:x [X 1]]", "nil", "2"),  # this nil is not a version
        ("set", "add [7 1]; add [8 2]; read [7 nil]>[7 #{1}]; read [8 nil]>[8 X]", "[2]", "[]"),
    ],
)
def test_keys_and_versions_are_told_from_values(model, operations, right, wrong) -> None:
    assert verdict_of(edn_of(operations.replace("X", right)), model) == "pass"
    assert verdict_of(edn_of(operations.replace("X", wrong)), model) == "fail"


def test_keys_are_told_from_values_without_a_read() -> None:
    assert verdict_of(edn_of(PAIRS), "cas") == "pass"
    assert verdict_of(edn_of('append [:x "a"]'), "kv-append") == "pass"
    assert verdict_of(edn_of("add [:x 1]"), "counter") == "unknown"
    assert verdict_of(edn_of("add [:x 1]"), "set") == "unknown"


@pytest.mark.parametrize("answer", ["5", "[2 5]", "[5 6 7]"])
def test_an_answer_for_another_key_is_refused(answer: str) -> None:
    with pytest.raises(
        HistoryError,
        match=r"line 2: the result .* does not match the key of the request \(1, None\)",
    ):
        verdict_of("\n" + edn_of(f"read [1 nil]>{answer}"))


@pytest.mark.parametrize("value", ['{"base64": "abc"}', '{"base64": "!"}'])
def test_a_map_that_only_looks_like_bytes_is_a_map(value: str) -> None:
    text = f"""
    {{"process":0,"type":"invoke","f":"write","value":{value}}}
    {{"process":0,"type":"ok","f":"write","value":{value}}}
    {{"process":1,"type":"invoke","f":"read"}}
    {{"process":1,"type":"ok","f":"read","value":{value}}}
    """
    assert verdict_of(text) == "pass"
    assert verdict_of(text.replace('"f":"read","value":', '"f":"read","value":0,"x":')) == "fail"


@pytest.mark.parametrize("end", ["\u2028", "\x0b", "\x85"])
def test_only_line_ends_end_the_lines_of_a_log(end: str) -> None:
    text = f'0 :invoke :put "a{end}b"\r\n0 :ok :put "a{end}b"\n0 :invoke :get\r0 :ok :get "a{end}b"'
    assert verdict_of(text, "kv-append") == "pass"
    assert verdict_of(text.replace(f'get "a{end}', f'get "{end}'), "kv-append") == "fail"


@pytest.mark.parametrize("object_", ["#<Socket closed [1 2}>", '#"a.b[c"', "#'user/f"])
def test_objects_of_old_printers_are_values(object_: str) -> None:
    assert verdict_of(PLAIN.replace(":error :timeout", f":error {object_}")) == "pass"


def test_steps_may_be_named_with_a_colon_in_json() -> None:
    step = '{"process":0,"type":"%s","f":"txn","value":[[":append","x",1],[":r","x",%s]]}\n'
    text = step % ("invoke", "null") + step % ("ok", "[1]")
    assert verdict_of(text, "list-append") == "pass"
    assert verdict_of(text.replace("[1]", "[2]"), "list-append") == "fail"


def test_a_value_without_an_end_is_refused_before_it_fills_the_memory(monkeypatch):
    monkeypatch.setattr("cluster.testing.check.formats.text._WORD_MAX", 1 << 20)
    text = b'{:process 0 :type :invoke :f :write :value "' + b"x" * (4 << 20) + b'"}'
    with pytest.raises(HistoryError, match="one value has more than 1,048,576 characters"):
        read_history(text)
