"""The rules for a user's client, without a server."""

import contextlib
import subprocess
import sys
import textwrap

import psutil
import pytest

from cluster.common.exits import UsageError
from cluster.kinds.server.clients.program import ClientProgram, find_client, option_value
from cluster.testing.chaos.workloads.messages import Request, array, mapping, outcome_of
from cluster.testing.kinds.server.clients.calls import CALLS, workload_for, wrong_answer
from cluster.testing.kinds.server.clients.connection import (
    ClientMistakeError,
    Connection,
    close_all,
    set_up,
)
from tests.support.paths import ROOT
from tests.support.waiting import has_ended, until

pytestmark = pytest.mark.process

ADD, READ = (
    Request({"type": "add", "element": 7}),
    Request({"type": "read"}, result="value", check=array),
)
CAS = Request({"type": "cas", "key": 0, "from": 1, "to": 2})
ASK = Request({"type": "ask"}, result="value")
PLACES = {"address": "h:1", "host": "h", "port": 1, "addresses": ["h:1", "h:2"], "node": "n1", "ports": {}, "endpoints": {}}  # fmt: skip
LONG_S = 60


@pytest.fixture
def found(tmp_path):
    def find(text, name="client.py", **settings):
        (path := tmp_path / name).write_text(textwrap.dedent(text))
        path.chmod(0o755)
        return find_client(ClientProgram(path, **settings))

    return find


@pytest.fixture
def connect(found, tmp_path):
    connections = []

    def open_one(*arguments, **settings):
        client = found(*arguments, **settings)
        init = {"type": "init", **PLACES, "options": client.options}
        connections.append(Connection(client, "g-set", init, tmp_path / "log"))
        return connections[-1]

    yield open_one
    close_all(connections)


def outcome(connection, request, timeout_s=LONG_S):
    return outcome_of(request, connection.call(request, timeout_s))


def test_an_exception_is_indefinite_unless_it_is_listed_and_a_new_object_follows(connect, tmp_path):
    connection = connect(
        """
        import os
        class Refused(Exception): pass
        errors, events = [Refused("busy"), KeyError(3)], []
        class Client:
            definite_errors = Refused
            def __init__(self, url, addresses, w=0): events.append([url, addresses, w])
            def close(self): events.append("closed")
            def add(self, element): raise errors.pop()
            def ask(self):
                print('{"type": "ask_ok", "value": 0}'); os.write(1, b"no line end")
                return events
        """,
        options={"w": "majority"},
    )
    first, second = outcome(connection, ADD), outcome(connection, ADD)
    assert (first.error, first.is_definite) == ("KeyError: 3 (client.py, line 9)", False)
    assert (second.error, second.is_definite) == ("Refused: busy (client.py, line 9)", True)
    built = ["h:1", ["h:1", "h:2"], "majority"]
    assert outcome(connection, ASK).value == [built, "closed", built, "closed", built]
    assert "no line end" in (tmp_path / "log").read_text()


@pytest.mark.long(1)
def test_an_async_client_has_one_loop_that_runs_between_requests(connect, tmp_path):
    connection = connect(
        f"""
        import asyncio, pathlib
        class Client:
            def __init__(self): self.loop = asyncio.get_running_loop()
            async def open(self): self.loop.call_later(0.05, pathlib.Path({str(tmp_path / "ran")!r}).touch)
            async def add(self, element): raise asyncio.CancelledError
            async def read(self):
                assert asyncio.get_running_loop() is self.loop
                yield 7
        """
    )
    assert outcome(connection, READ).value == [7]
    until((tmp_path / "ran").exists)
    assert outcome(connection, ADD).error.startswith("CancelledError")


@pytest.mark.long(1)
def test_a_client_that_hangs_or_dies_is_replaced_and_leaves_no_process(connect):
    connection = connect(
        """
        import os, subprocess, time
        class Client:
            def __init__(self): self.child = subprocess.Popen(["sleep", "600"], start_new_session=True)
            def ask(self): return [os.getpid(), self.child.pid]
            def add(self, element): time.sleep(600)
            def read(self): print("last words"); os._exit(3)
        """
    )
    first = [psutil.Process(pid) for pid in outcome(connection, ASK).value]
    assert connection.call(ADD, 0.05) is None
    until(lambda: all(map(has_ended, first)))
    second = [psutil.Process(pid) for pid in outcome(connection, ASK).value]
    died = outcome(connection, READ)
    assert "exit code 3; its last output: last words" in died.error
    assert not died.is_definite
    until(lambda: all(map(has_ended, second)))
    assert outcome(connection, ASK).error is None


@pytest.mark.long(3)
def test_a_hanging_client_and_its_daemon_end_when_raftdeck_is_killed(found, tmp_path):
    found(
        """
        import os, subprocess, time
        class Client:
            def __init__(self): self.child = subprocess.Popen(["sleep", "600"], start_new_session=True)
            def add(self, element): pass
            def ask(self): print(os.getpid(), self.child.pid); time.sleep(600)
        """
    )
    script = f"""
        from pathlib import Path
        from cluster.testing.kinds.server.clients.connection import Connection, Request
        from cluster.kinds.server.clients.program import find_client
        init = {{"type": "init", "options": {{}}}}
        connection = Connection(find_client("client.py"), "", init, Path("log"))
        connection.call(Request({ADD.body}), 600)
        connection.call(Request({ASK.body}), 600)
    """
    log = tmp_path / "log"
    with subprocess.Popen([sys.executable, "-c", textwrap.dedent(script)], cwd=tmp_path) as parent:
        try:
            until(lambda: log.exists() and log.read_text().endswith("\n"))
            processes = [psutil.Process(int(pid)) for pid in log.read_text().split()]
        finally:
            parent.kill()
    until(lambda: all(map(has_ended, processes)))


@pytest.mark.long(1)
def test_the_exit_code_is_told_although_the_process_ends_well_after_its_output(connect):
    connection = connect("#!/bin/sh\nexec >&-\nsleep 0.5\nexit 3\n", "client")
    with pytest.raises(ConnectionError, match="ended with exit code 3"):
        connection.call(ADD, LONG_S)


def test_a_failed_constructor_sends_nothing_and_setup_moves_to_the_next_node(connect):
    connection = connect(
        """
        class Client:
            def __init__(self, node):
                assert node != "n1", "down"
                self.node = node
            def setup(self): assert self.node == "n3", "read-only"
        """
    )
    with pytest.raises(ConnectionError, match="did not connect: AssertionError: down"):
        connection.call(ADD, LONG_S)
    inits = [{"type": "init", "node": f"n{n}", "options": {}} for n in (1, 2, 3)]
    assert "`setup` failed: AssertionError: read-only" in set_up(connection, inits[:2])
    assert set_up(connection, inits) == ""


@pytest.mark.long(1)
def test_natural_answers_are_accepted_and_doubtful_ones_are_mistakes(connect):
    connection = connect(
        """
        import concurrent.futures, decimal
        class bool_:
            def __bool__(self): return False
        reads = iter([{1}, map(int, "12"), [decimal.Decimal(3)], [b"1"], ["1"], None, 4])
        adds, swaps = iter([object(), False, bool_(), concurrent.futures.Future()]), iter([1, False, None])
        class Client:
            def read(self): return next(reads)
            def add(self, element): return next(adds)
            def cas(self, to, from_, key): return next(swaps) if (key, from_, to) == (0, 1, 2) else 5
        """
    )
    assert [outcome(connection, READ).value for _ in range(3)] == [[1], [1, 2], [3]]
    assert outcome(connection, ADD).error is outcome(connection, CAS).error is None
    assert outcome(connection, CAS).error.startswith("error 22")
    for request, text in [
        (READ, "has b'1', of type bytes"),
        (READ, r"returned \['1'\]; it must return a list of integers"),
        (READ, "returned None"),
        (READ, "returned 4"),
        (ADD, "returned False"),
        (ADD, "returned False"),
        (ADD, "returned a Future"),
        (CAS, "must return True or False"),
        (ASK, "does not implement `ask`"),
    ]:
        with pytest.raises(ClientMistakeError, match=text):
            connection.call(request, LONG_S)


@pytest.mark.parametrize(
    ("workload", "request_", "value", "is_right"),
    [
        ("lin-kv", Request({"type": "read"}, result="value"), None, True),
        ("lin-kv", Request({"type": "read"}, result="value"), "7", False),
        ("lin-kv", Request({"type": "read"}, result="value"), True, False),
        ("txn-list-append", Request({"type": "txn"}, result="txn"), [["r", 1, None], ["append", 1, 2]], True),
        ("txn-list-append", Request({"type": "txn"}, result="txn"), [["r", 1, ["2"]]], False),
        ("txn-rw-register", Request({"type": "txn"}, result="txn"), [["r", 1, [2]]], False),
        ("kafka", Request({"type": "poll"}, result="msgs", check=mapping), {"0": [[0, 1]], "1": None}, True),
        ("kafka", Request({"type": "poll"}, result="msgs", check=mapping), {"0": [[0, "1"]]}, False),
    ],
)  # fmt: skip
def test_only_integers_are_values(workload, request_, value, is_right):
    reply = {"type": f"{request_.body['type']}_ok", request_.result: value}
    assert (wrong_answer(workload, request_, reply, is_python=True) == "") is is_right


def test_an_executable_may_print_and_gets_init_again_after_an_error(connect, tmp_path):
    connection = connect(
        """\
        #!/bin/sh
        while read -r line; do
            echo "got $line"
            echo '{"type": "read_ok", "value": [9], "in_reply_to": 0}'
            case $line in
                *'"init"'*) echo '{"type": "init_ok"}' ;;
                *'"add"'*) echo '{"type": "error", "code": 11, "text": "no leader"}' ;;
                *'"read"'*) echo '{"type": "read_ok", "value": null}' ;;
                *) echo '{"type": "cas_ok", "swapped": false}' ;;
            esac
        done
        """,
        "client",
    )
    assert outcome(connection, ADD).is_definite
    assert outcome(connection, READ).value == []
    assert (tmp_path / "log").read_text().count('got {"type": "init", "address": "h:1"') == 2
    with pytest.raises(ClientMistakeError, match="cas_ok has no field `swapped`"):
        connection.call(CAS, LONG_S)


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("text", "options", "message"),
    [
        ("class Client\n", {}, r"SyntaxError: .*\(client.py, line 1\)"),
        ("\nimport no_such_library", {}, r"no_such_library' \(client.py, line 2\); install it .* --client-python"),
        ("import os; os._exit(4)", {}, "ended with exit code 4"),
        ("class MyClient: pass", {}, "no class named Client"),
        ("class Client:\n async def __init__(self): pass", {}, "async def open"),
        ("class Client:\n def __init__(self, address, w=1): pass", {"ww": 1}, "ww: __init__ has no such option; it has: w"),
        ("class Client:\n def __init__(self, address, w): pass", {}, "give --client-option w=VALUE"),
        ("class Client:\n def __init__(self, **more): pass", {"port": 1}, "port: raftdeck sets"),
        ("class Client: definite_errors = (OSError,)", {}, "definite_errors has OSError"),
        ("class Client: definite_errors = 'Refused'", {}, "must list classes"),
        ("class Client:\n def add(self, x): pass\n def reed(self): pass", {}, r"needs the method read\(self\) \(did you mean 'reed'"),
        ("class Client:\n def add(x): pass\n def read(self): pass", {}, r"calls add\(self, element\)"),
    ],
)  # fmt: skip
def test_a_wrong_file_is_refused_before_a_server_starts(found, text, options, message):
    with pytest.raises(UsageError, match=message):
        workload_for(found(text, options=options), "g-set")


@pytest.mark.long(1)
def test_a_client_runs_in_a_python_without_raftdeck_and_may_be_named_like_its_library(
    connect, tmp_path, monkeypatch
):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "env"], check=True)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    (tmp_path / "beside.py").write_text("NUMBER = 7")
    text = """
        import importlib.util, beside, csv
        class Client:
            def ask(self): return [csv.QUOTE_ALL, beside.NUMBER, importlib.util.find_spec("msgspec")]
    """
    assert outcome(connect(text, "csv.py", python=tmp_path / "env"), ASK).value == [1, 7, None]


def test_the_options_of_a_repeated_run_have_the_same_values(found):
    options = {"w": 1, "text": "1", "word": "majority", "on": True, "empty": ""}
    with contextlib.chdir("/"):
        flags = found("", "client", options=options).flags
    pairs = (flag.removeprefix("--client-option=").split("=") for flag in flags[2:])
    assert {name: option_value(text) for name, text in pairs} == options


def test_the_reference_lists_every_method():
    page = (ROOT / "docs/reference/clients.md").read_text(encoding="utf-8")
    for workload, calls in CALLS.items():
        assert f"`{workload}`" in page
        for name, call in calls.items():
            assert f"`{name}({', '.join(call.parameters)})`" in page


def test_a_newer_workload_does_not_replace_the_default_of_a_client(found):
    methods = "generate(self)", "enqueue(self, value)", "dequeue(self)"
    client = found("class Client:" + "".join(f"\n def {x}: pass" for x in methods))
    assert workload_for(client, None) == "unique-ids"
