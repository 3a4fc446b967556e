"""The command line without a cluster: help, settings, errors and exit codes."""

import importlib
import json
import os
import shlex
import signal
import subprocess
import sys
import threading
import weakref
from pathlib import Path

import click
import pytest

import dashboard.cli.everyday.status
from cluster.common.exits import CommandError, Exit, exit_of_node
from cluster.emulator.supervisor.children.environment import module_environment
from dashboard.cli.common import option_groups
from dashboard.cli.common.running import run
from dashboard.cli.common.settings import SETTINGS
from dashboard.cli.everyday.kv import legible
from dashboard.cli.main import VERBS, main, raftdeck
from node.exits import NodeExit
from node.limits import KEY_BYTES_MAX, VALUE_BYTES_MAX
from tests.support.commands import RAFTDECK, call_raftdeck, run_raftdeck

SLOW = {"zmq", "psutil", "msgpack", "textual", "msgspec", "asyncio", "subprocess"}
ELSEWHERE = {"demo"}
"""Verbs that other modules declare, and test."""


@pytest.fixture
def call(home):
    return call_raftdeck


def commands(command, path=("raftdeck",)):
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            if len(path) > 1 or name not in ELSEWHERE:
                yield from commands(command.get_command(context, name), (*path, name))


ALL = list(commands(raftdeck))


# --- help -----------------------------------------------------------------------------


def test_the_table_of_verbs_is_the_documented_one():
    documented = (
        ["demo", "up", "status", "dash", "kv", "logs", "down", "ls", "rm", "node", "net", "disk", "clock", "file", "client", "faults", "leader", "dlog", "sql", "archive", "view", "test", "run", "crash-test", "check", "sim", "load", "tune", "bench", "claims", "lesson", "messages", "replay", "runs", "mark", "export", "endpoints", "metrics", "serve", "snapshot", "recover", "wal", "ledger", "docs", "doctor", "config", "completion", "bundle"]
    )  # fmt: skip
    assert list(VERBS) == documented
    kv = {path[2] for path, _ in ALL if path[:2] == ("raftdeck", "kv") and len(path) == 3}
    assert kv == {"put", "get", "del", "range", "cas", "txn", "watch", "lease", "lock", "compact"}


@pytest.mark.long(1, core=True)
def test_every_verb_helps_with_an_example():
    for path, command in ALL[1:]:
        check_help(path, command)


def check_help(path, command):
    context = click.Context(command, info_name=path[-1])
    text = command.get_help(context)
    assert f"  {' '.join(path)}" in text.partition("Example:")[2]
    assert command.get_short_help_str()
    assert " RANGE" not in text, "click's word; give the option a metavar"
    cut = [line for line in text.splitlines()[1:] if line.endswith("...")]
    assert cut == [], "a first sentence is too long for its line"
    for option in command.params:
        if isinstance(option, click.Option):
            assert option.help, f"{option.name} explains nothing"


def test_a_long_help_has_groups_and_no_help_begins_with_debug():
    named, found = set(), set()
    for path, command in ALL:
        if isinstance(command, click.Group):
            continue
        name = " ".join(path[1:])
        context = click.Context(command, **command.context_settings)
        groups = option_groups.grouped(name, context)
        listed = [option.opts[-1] for options in groups.values() for option in options]
        visible = [x for x in command.params if isinstance(x, click.Option) and not x.hidden]
        assert sorted(listed) == sorted([*(x.opts[-1] for x in visible), "--help"]), name
        assert listed[-2:] == ["--debug", "--help"], name
        assert max(map(len, groups.values())) < option_groups.LONG + 2, f"group those of {name}"
        assert len(groups.get(option_groups.OTHER, ())) <= 6, f"group those of {name}"
        for flags in option_groups.GROUPS.get(name, {}).values():
            named |= set(flags.split())
            found |= {flag for option in visible for flag in option.opts}
    assert named - found == set()
    assert set(option_groups.GROUPS) <= {" ".join(path[1:]) for path, _ in ALL}


def test_the_common_options_come_first(call):
    text = call("up", "--help").stdout
    assert text.partition("Common options:\n")[2].lstrip().startswith("-n, ")
    assert text.index("Common options:") < text.index("Storage:") < text.index("--debug")


def test_data_verbs_have_json_and_cluster_verbs_have_cluster():
    without_json = {"logs", "path", "export", "dash", "watch", "serve", "metrics", "exec"}
    without_cluster = {
        "up",
        "run",
        "ls",
        "rm",
        "doctor",
        "path",
        "check",
        "claims",
        "lesson",
        "restore",
        "recover",
    }
    of_runs = {"replay", "export", "runs", "sim", "crash-test"}
    for path, command in ALL:
        if isinstance(command, click.Group):
            continue
        options = {name for parameter in command.params for name in parameter.opts}
        assert "--debug" in options
        if path[1] in {"wal", "bench"} or path[-1] in {"lab", "completion", "docs"}:
            continue  # a log needs no cluster; a bench makes clusters of its own
        has_data = path[-1] not in without_json and path[1:] != ("archive", "run")
        assert ("--json" in options) == (has_data or path[1] == "kv"), path
        if path[1:] == ("snapshot", "status"):
            continue  # it looks at a file
        wanted = path[-1] not in without_cluster and path[1] not in of_runs
        assert ("--cluster" in options) == (
            wanted or path[1] in ("kv", "dlog", "archive", "view")
        ), path


def test_a_child_finds_these_packages_and_not_those_of_another_checkout():
    root = str(Path(dashboard.__file__).parents[1])
    assert root in module_environment()["PYTHONPATH"].split(os.pathsep)


@pytest.mark.long(1, core=True)
def test_help_imports_no_verb_and_nothing_slow():
    program = (
        "import sys; from dashboard.cli.main import main; code = main(['--help']);"
        "print(code, *sorted({name.partition('.')[0] for name in sys.modules}),"
        " *[name for name in sys.modules if name.startswith(('dashboard.cli.', 'wal.')) and name != 'dashboard.cli.main'], file=sys.stderr)"
    )
    answer = subprocess.run(
        [sys.executable, "-P", "-c", program],
        env=module_environment(),
        capture_output=True,
        text=True,
        check=True,
    )
    loaded = answer.stderr.split()
    assert loaded[0] == "0"
    assert not SLOW & set(loaded)
    assert {name for name in loaded if name.startswith("wal.")} == set()
    assert {name for name in loaded if name.startswith("dashboard.cli.")} == {
        "dashboard.cli.common",
        *(f"dashboard.cli.common.{name}" for name in ("commands", "manual", "output", "running")),
    }
    assert all(name in answer.stdout for name in VERBS)


NUMBERS = [
    (path, command, option)
    for path, command in commands(raftdeck)
    for option in command.params
    if isinstance(option, click.Option)
    and isinstance(option.type, click.types.IntParamType | click.types.FloatParamType)
]


@pytest.mark.long(3, core=True)
def test_every_number_has_its_bounds(call, tmp_path):
    """Without them `load --seconds nan` never ended."""
    (tmp_path / "file").touch()
    for path, command, option in NUMBERS:
        check_bounds(call, tmp_path, path, command, option)


def check_bounds(call, tmp_path, path, command, option):
    words = []
    for argument in command.params:
        if isinstance(argument, click.Argument) and argument.required:
            only_files = isinstance(argument.type, click.Path) and not argument.type.dir_okay
            word = {"point": "wal.sync.before", "effect": "kill"}.get(argument.name)
            word = "2" if path[1] in ("kv", "dlog") else word
            words.append(word or (tmp_path / "file" if only_files else tmp_path))
    wrong = ["-1"]
    if isinstance(option.type, click.types.FloatParamType):
        wrong += ["nan", "inf", "1e300"]
    else:
        wrong += ["1" + 30 * "0"]
    for number in wrong:
        code, _, err = call(*path[1:], option.opts[-1], number, *words)
        assert code == 2, (path, option.name, number, err)
        assert option.opts[-1] in err


# --- settings -------------------------------------------------------------------------


def settings(call, *arguments):
    code, out, _ = call(*arguments, "config", "show", "--json")
    assert code == 0
    document = json.loads(out)
    assert document["schema"] == "raftdeck.config/1"
    return {name: (s["value"], s["source"]) for name, s in document["settings"].items()}


def test_a_setting_comes_from_flag_environment_file_or_default_in_that_order(
    call, tmp_path, monkeypatch
):
    path = tmp_path / "raftdeck.toml"
    path.write_text('nodes = 5\ngroups = 2\nheartbeat-ms = 20\nname = "filed"\n')
    monkeypatch.setenv("RAFTDECK_GROUPS", "4")
    monkeypatch.setenv("RAFTDECK_NAME", "surrounded")
    code, out, _ = call("--config", path, "config", "show", "--name", "flagged", "--json")
    assert code == 0
    found = {n: (s["value"], s["source"]) for n, s in json.loads(out)["settings"].items()}
    assert found["name"] == ("flagged", "flag")
    assert found["groups"] == (4, "environment (RAFTDECK_GROUPS)")
    assert found["nodes"] == (5, f"file ({path})")
    assert found["heartbeat-ms"] == (20, f"file ({path})")
    assert found["data"] == (None, "default")


def test_a_switch_is_a_setting_too(call, tmp_path, monkeypatch):
    def strict(*flags):
        out = call("--config", path, "config", "show", "--json", *flags)[1]
        return json.loads(out)["settings"]["strict"]["value"]

    path = tmp_path / "raftdeck.toml"
    path.write_text("")
    assert strict() is None, "so `up` keeps what the data directory holds"
    path.write_text("strict = true\n")
    assert (strict(), strict("--no-strict")) == (True, False)
    monkeypatch.setenv("RAFTDECK_STRICT", "false")
    assert (strict(), strict("--strict")) == (False, True)
    path.write_text('strict = "yes"\n')
    assert "strict must be true or false" in call("--config", path, "config", "show")[2]


def test_the_usual_settings_file_is_found(call, home):
    path = home / "config" / "raftdeck" / "config.toml"
    path.parent.mkdir(parents=True)
    assert call("config", "path") == (0, f"{path}\n", "")
    assert settings(call)["nodes"] == (None, "default")
    path.write_text("nodes = 7")
    assert settings(call)["nodes"] == (7, f"file ({path})")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("node = 5", "no setting 'node'; choose from: cluster, name, data, nodes"),
        ("nodes = 'five'", "nodes must be an integer"),
        ("nodes = true", "nodes must be an integer"),
        ("name = 5", "name must be a text"),
        ("nodes =", "Invalid value"),
        ("[nodes]", "nodes must be an integer"),
    ],
)
def test_a_wrong_settings_file_is_a_usage_error_that_names_the_file(call, tmp_path, text, words):
    path = tmp_path / "raftdeck.toml"
    path.write_text(text)
    code, out, err = call("--config", path, "config", "show")
    assert (code, out) == (2, "")
    assert words in err
    assert str(path) in err


def test_a_settings_file_that_was_asked_for_must_exist(call, tmp_path):
    code, _, err = call("--config", tmp_path / "no.toml", "ls")
    assert code == 0, "ls has no settings"
    code, _, err = call("--config", tmp_path / "no.toml", "status")
    assert code == 2
    assert "no such file" in err


def test_every_setting_is_an_option_of_a_verb():
    named = {parameter.name for path, command in ALL for parameter in command.params}
    assert {setting.name for setting in SETTINGS} <= named


# --- how it ends ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["hug"], "unknown command 'hug'; list the commands with: raftdeck --help"),
        (
            ["node", "hug", "n1"],
            "unknown command 'hug'; choose from: kill, stop, start, restart, pause, resume",
        ),
        (["up", "--hug"], "No such option"),
        (["up", "-n", "many"], "'many' is not a valid number; write it as 500, 10k or 2M"),
        (["up", "-n", "16"], "nodes: expected an integer from 1 to 15, got 16"),
        (["up", "-n", "0"], "from 1 to 15"),
        (["up", "--name", "../x"], "cluster name"),
        (["up", "--heartbeat-ms", "200", "--election-ms-min", "150"], "timers"),
        (["up", "--segment-bytes", "1000"], "segment_bytes"),
        (["up", "--prepare", "hope"], "is not one of"),
        (["up", "--compression", "gzip"], "'none', 'lz4', 'zstd'"),
        (["up", "--retain-s", "-1"], "'--retain-s': -1 is not between 0 and"),
        (["up", "--retain-bytes", "-5"], "'--retain-bytes': -5 is not between 0 and"),
        (["status", "--wait", "mood=1"], "leader, healthy"),
        (["kv", "put", "k", "v", "--file", "/dev/null"], "VALUE or --file"),
        (["kv", "cas", "k", "v"], "EXPECTED and VALUE"),
        (["kv", "put", "k" * (KEY_BYTES_MAX + 1), "v"], f"must have 1 to {KEY_BYTES_MAX} bytes"),
        (["kv", "get", ""], f"must have 1 to {KEY_BYTES_MAX} bytes"),
        (["kv", "range", "a", "--prefix", "b"], "--prefix, or START"),
    ],
)
def test_a_wrong_command_line_is_a_usage_error(call, arguments, words):
    code, out, err = call(*arguments)
    assert (code, out) == (2, "")
    assert words in err
    assert "Traceback" not in err


def test_zstd_on_a_python_without_it_is_refused_before_the_start(call, tmp_path, monkeypatch):
    from wal import compression

    compression._functions.cache_clear()
    monkeypatch.setitem(sys.modules, "compression.zstd", None)
    code, out, err = call("up", "--compression", "zstd", "--data", tmp_path / "data")
    assert (code, out) == (4, "")
    assert "this Python was built without it" in err
    assert not (tmp_path / "data").exists()


def test_a_codec_whose_package_is_missing_names_the_extra(call, tmp_path, monkeypatch):
    from wal import compression

    compression._functions.cache_clear()
    monkeypatch.setitem(sys.modules, "lz4.block", None)
    code, out, err = call("up", "--compression", "lz4", "--data", tmp_path / "data")
    monkeypatch.undo()
    compression._functions.cache_clear()
    assert (code, out) == (4, "")
    assert "[compression]" in err
    assert not (tmp_path / "data").exists()


def test_a_value_over_the_limit_is_a_usage_error(call, tmp_path):
    path = tmp_path / "large"
    path.write_bytes(bytes(VALUE_BYTES_MAX + 1))
    code, _, err = call("kv", "put", "k", "--file", path)
    assert code == 2
    assert f"exceeds the limit of {VALUE_BYTES_MAX} bytes" in err


@pytest.mark.parametrize(
    "arguments",
    [
        ["status"],
        ["down"],
        ["node", "kill", "leader"],
        ["leader"],
        ["leader", "show"],
        ["kv", "get", "k"],
        ["load", "--seconds", "1"],
        ["logs"],
    ],
)
def test_without_a_cluster_a_verb_exits_with_5_and_says_what_to_do(call, arguments):
    assert call(*arguments) == (
        5,
        "",
        "Error: no cluster is running; to start one: raftdeck up -n 3\n",
    )
    code, _, err = call(*arguments, "--cluster", "gone")
    assert code == 5
    assert err == "Error: no running cluster 'gone'; running: none\n"


def test_ls_without_a_cluster_is_an_empty_list(call):
    code, out, err = call("ls")
    assert (code, out) == (0, "")
    assert "raftdeck up" in err
    assert json.loads(call("ls", "--json")[1]) == {
        "schema": "raftdeck.ls/1",
        "clusters": [],
        "removed": [],
    }


def test_an_unforeseen_error_has_no_traceback_unless_asked_for(call, monkeypatch):
    def broken(cluster):
        raise RuntimeError("the moon")

    monkeypatch.setattr(dashboard.cli.everyday.status, "attach", broken)
    code, _, err = call("status")
    assert code == 4
    assert err.startswith("Error: internal: RuntimeError: the moon; run it again with --debug")
    assert "Traceback" not in err
    for arguments in (("--debug", "status"), ("status", "--debug")):
        code, _, err = call(*arguments)
        assert code == 4
        assert "Traceback" in err


@pytest.mark.parametrize(("closed", "code"), [("1", Exit.HELD), ("2", Exit.USAGE)])
@pytest.mark.long(1)
def test_an_output_closed_from_the_start_changes_no_exit_code(closed: str, code: Exit) -> None:
    arguments = "--version" if closed == "1" else "check /nonexistent"
    program = shlex.join(RAFTDECK)
    answer = subprocess.run(
        ["/bin/sh", "-c", f"{program} {arguments} {closed}>&-"],
        env=module_environment(), check=False, capture_output=True, timeout=60,
    )  # fmt: skip
    assert (answer.returncode, answer.stdout, answer.stderr) == (code, b"", b"")


@pytest.mark.long(1, core=True)
@pytest.mark.skipif(not Path("/dev/full").exists(), reason="no /dev/full")
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_an_output_that_takes_nothing_is_told(unbuffered: str) -> None:
    environment = module_environment() | {"PYTHONUNBUFFERED": unbuffered}
    with open("/dev/full", "wb") as full:
        answer = run_raftdeck("check", "--help", stdout=full, env=environment)
    assert answer.returncode == Exit.UNFIT
    assert answer.stderr == "Error: the output could not be written: No space left on device\n"


def test_an_interrupt_is_130(call, monkeypatch):
    def interrupted(cluster):
        os.kill(os.getpid(), signal.SIGTERM)
        signal.pause()

    monkeypatch.setattr(dashboard.cli.everyday.status, "attach", interrupted)
    assert call("status")[0] == 130
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


def test_a_module_that_is_not_installed_is_named(call, monkeypatch):
    monkeypatch.setitem(sys.modules, "dashboard.cli.everyday.demo", None)
    monkeypatch.setattr(
        importlib, "import_module", lambda name: (_ for _ in ()).throw(missing(name))
    )
    code, _, err = call("demo")
    assert code == 4
    assert "this installation has no dashboard.cli.everyday.demo" in err


def missing(name):
    return ModuleNotFoundError(f"No module named {name!r}", name=name)


def test_every_exit_of_a_node_maps_to_one_of_a_verb():
    assert {code: exit_of_node(code) for code in NodeExit} == {
        NodeExit.GUEST_FAILED: Exit.FAILED,
        NodeExit.CALL_REFUSED: Exit.UNKNOWN,
        NodeExit.CLEAN: Exit.HELD,
        NodeExit.USAGE: Exit.USAGE,
        NodeExit.CORRUPT_LOG: Exit.FAILED,
        NodeExit.HOST_LOST: Exit.UNFIT,
        NodeExit.DATA_DIR_UNUSABLE: Exit.UNFIT,
        NodeExit.POISONED_LOG: Exit.FAILED,
        NodeExit.IN_USE: Exit.UNFIT,
        NodeExit.OTHER_FORMAT: Exit.UNFIT,
        NodeExit.FOREIGN_IDENTITY: Exit.USAGE,
        NodeExit.DECLARED_EXIT: Exit.FAILED,
    }
    assert exit_of_node(None) is exit_of_node(1) is Exit.UNFIT


def test_an_error_survives_the_control_socket():
    error = CommandError(Exit.NO_QUORUM, "not yet")
    again = CommandError.decode(error.encode())
    assert (again.exit_code, str(again)) == (Exit.NO_QUORUM, "not yet")
    odd: object
    for odd in ("text", None, {}, {"exit": 99}, {"exit": []}, {"exit": "2"}):
        assert CommandError.decode(odd).exit_code is Exit.FAILED


def test_a_verb_of_a_group_is_found_without_its_group(capfd):
    assert main(["kill", "leader"]) == Exit.USAGE
    assert "unknown command 'kill'; did you mean: raftdeck node kill" in capfd.readouterr().err


def test_what_a_terminal_would_obey_is_escaped():
    assert legible("grün\n\t✓".encode()) == "grün\n\t✓"
    assert legible(b"\x1b[2J\x00\xff\r") == r"\x1b[2J\x00\xff\r"
    assert legible(b"x" * 101, 100) == "x" * 100 + "…"


def test_an_error_names_the_variable_that_is_wrong(monkeypatch, capfd):
    monkeypatch.setenv("RAFTDECK_NODES", "x")
    assert main(["config", "show"]) == Exit.USAGE
    assert "Invalid value for 'RAFTDECK_NODES'" in capfd.readouterr().err


def test_a_ctrl_c_that_python_ignores_still_ends_the_command():
    """Python drops a KeyboardInterrupt inside a weakref callback; imports run such callbacks."""

    @click.command()
    def command():
        def interrupted(_):
            raise KeyboardInterrupt

        thing = threading.Event()
        watch = weakref.ref(thing, interrupted)
        del thing
        assert watch() is None
        threading.Event().wait(10)

    assert run(command, []) == Exit.INTERRUPTED
