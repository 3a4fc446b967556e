"""A pass needs answers that are exactly what was asked for and written."""

import json

import pytest
from click.testing import CliRunner

from dashboard.cli.testing.check import check
from tests.cluster.testing.check.texts import edn_of


@pytest.fixture
def checked(tmp_path):

    def run(model, operations):
        (path := tmp_path / "history.edn").write_text(edn_of(operations))
        return json.loads(CliRunner().invoke(check, [str(path), "-m", model, "--json"]).stdout)

    return run


@pytest.mark.parametrize(("number", "boolean"), [("1", "true"), ("0", "false")])
@pytest.mark.parametrize(
    ("model", "operations"),
    [
        ("register", "write {:a IN}; read nil>{:a OUT}"),
        ("register", "write #{IN}; read nil>#{OUT}"),
        ("register", "write [IN 5]; read [OUT nil]>[OUT 5]"),
        ("set", "add IN; read nil>[OUT]"),
        ("queue", "enqueue IN; dequeue nil>OUT"),
        ("list-append", "txn [[:append 5 IN]]; txn [[:r 5 [OUT]]]"),
        ("list-append", "txn [[:append IN 5]]; txn [[:r OUT [5]]]"),
        ("rw-register", "txn [[:w 5 IN]]; txn [[:r 5 OUT]]"),
        ("eventual-set", 'add IN; read "final">[OUT]'),
        ("kafka", "send IN :key 5>0; poll {5 0}>{5 [[0 OUT]]}"),
        ("echo", "echo #{IN}>#{OUT}"),
    ],
)
def test_a_boolean_is_no_number(checked, model, operations, number, boolean):
    for written, read in ((number, boolean), (boolean, number), (boolean, boolean)):
        found = checked(model, operations.replace("IN", written).replace("OUT", read))
        assert found["verdict"] == ("pass" if written == read else "fail")


@pytest.mark.parametrize(
    ("model", "operations", "verdict"),
    [
        ("set", "add 1; add true; read nil>[1 true]", "pass"),
        ("set", "add 1; add true; read nil>#{1 true}", "pass"),
        ("register", "write 1; write 2", "unknown"),
        ("register", "write 1; !read nil; !cas [1 2]", "unknown"),
        ("register", "write 1; cas [1 2]", "pass"),
        ("kv-append", 'append "a"', "unknown"),
        ("rw-register", "txn [[:w 1 1]]; txn [[:r 1 nil]]>[[:r 2 nil]]", "fail"),
        ("rw-register", "txn [[:w 1 1] [:r 2 nil]]>[[:r 2 nil] [:w 1 1]]", "pass"),
        ("list-append", "txn [[:r 1 nil] [:r 2 nil]]>[[:r 2 nil]]", "fail"),
        ("list-append", "txn [[:r 1 nil]]>[[:append 1 7] [:r 1 [7]]]", "fail"),
        ("list-append", "txn [[:append 1 1] [:r 1 nil]]>[[:r 1 nil] [:append 1 1]]", "fail"),
    ],
)
def test_a_pass_needs_the_reads_that_were_asked_for(checked, model, operations, verdict):
    assert checked(model, operations)["verdict"] == verdict


def test_lists_are_shown_in_brackets(checked):
    found = checked("register", "write 1; read nil>{5 [[true] []]}")
    assert "read → {5: [[true], []]}" in found["checks"][0]["reason"]


@pytest.mark.parametrize(
    ("listed", "verdict"), [("{}", "unknown"), ("{5 0}", "unknown"), ("{5 3}", "pass")]
)
def test_commits_that_are_never_listed_do_not_pass(checked, listed, verdict):
    before = "send 7 :key 5>3; poll {5 0}>{5 [[3 7]]}; commit_offsets {5 3}"
    (found,) = checked("kafka", f"{before}; list_committed_offsets [5]>{listed}")["checks"]
    assert found["verdict"] == verdict
