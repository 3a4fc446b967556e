"""A first guess works, or its error says what to type instead."""

import contextlib
import json
import os
import sys
from types import SimpleNamespace

import click
import pytest

from cluster.common.exits import Exit
from cluster.common.files.paths import FileLock, Holder, default_data_dir, how_to_end, run_dir_of
from cluster.common.names import NUMBERED
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.verbs import Verbs
from cluster.emulator.spec import ClusterSpec
from dashboard.cli.inject import nodes
from dashboard.cli.main import main, raftdeck
from dashboard.course import player
from tests.support.commands import call_raftdeck


@pytest.fixture
def call(home):
    return lambda line: call_raftdeck(*line.split())


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("net delay n1 50ms", "did you mean --by 50ms or --for 50ms?"),
        ("net loss n1 30%", "did you mean --odds 30%?"),
        ("net cut n1 n2", "did you mean --peer n2?"),
        ("node kill n1 5s", "did you mean --for 5s?"),
        ("node kill n1 n2", "unexpected extra argument (n2); separate nodes with commas"),
        ("kv put n -5", "put -- before a value that begins with a dash: -- -5"),
        ("kv put n -1.5", "-- -1.5"),
    ],
)
def test_a_value_in_the_wrong_place_gets_a_hint(call, line, hint):
    code, _, err = call(line)
    assert code == Exit.USAGE
    assert hint in err


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("net delay n2 --by 50", "with --by 50s\n"),
        ("net delay n2", "with --by 50ms\n"),
        ("net replay n2 --odds 5", "with --odds 5%, --by 1s\n"),
        ("net bandwidth n2 --rate 10", "with --rate 10 bytes/s\n"),
        ("clock drift n2 --speed 300", "with --speed 300%\n"),
    ],
)
def test_a_fault_echoes_its_numbers_with_units(call, monkeypatch, line, told):
    def act(name, selector, **_):
        return ActionResult(name, selector, (2,), {"n2": "running"}, fault=1)

    monkeypatch.setattr(
        nodes, "attach", lambda _: SimpleNamespace(act=act, spec=SimpleNamespace(names=NUMBERED))
    )
    assert told in call(line)[2]


def test_a_default_verb_takes_the_name_of_a_cluster(call):
    default_data_dir("deck").mkdir(parents=True)
    code, _, err = call("leader deck")
    assert code == Exit.NO_CLUSTER
    assert "no running cluster 'deck'" in err
    assert "did you mean: raftdeck leader why" in call("leader whyy")[2]


def test_the_hint_to_end_a_cluster_is_the_shortest_command_that_works(home):
    def run(name):
        path = run_dir_of(name)
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        path.mkdir()
        (path / "supervisor.control").touch()
        holder, lock = Holder(os.getpid(), name, "id", str(path), f"/data/{name}"), FileLock(path)
        assert lock.acquire(holder)
        return holder, lock

    deck, first = run("deck")
    assert how_to_end(deck) == "raftdeck down"
    _, second = run("other")
    assert how_to_end(deck) == "raftdeck down --cluster deck"
    (run_dir_of("deck") / "supervisor.control").unlink()
    assert how_to_end(deck) == "raftdeck down --cluster /data/deck"
    first.release()
    second.release()


@pytest.mark.parametrize("command", ["test", "lesson"])
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "the file is empty"),
        ("\n# only a comment\n", "the file is empty"),
        ('```toml\ntitle = "T"\n```\n', "remove the Markdown code fence"),
        ('title = "T"\n```', "remove the Markdown code fence"),
        ('title\u00a0= "T"\n', "U+00A0 (no-break space); replace it with a plain space"),
        ('a = 1\n\u200btitle = "T"\n', "U+200B (zero width space); remove it"),
        ("title = \u201cT\u201d\n", "U+201C (left double quotation mark); replace it with a"),
        ('title = "T\u201d', "U+201D"),
    ],
)
def test_pasted_toml_is_refused_with_the_cause(call, tmp_path, command, text, cause):
    (tmp_path / "mine.toml").write_text(text, encoding="utf-8")
    code, _, err = call(f"{command} {tmp_path}/mine.toml")
    assert code == Exit.USAGE
    assert cause in err


def test_an_empty_settings_file_is_valid(call, tmp_path):
    (tmp_path / "settings.toml").touch()
    assert call(f"--config {tmp_path}/settings.toml config show")[0] == 0


def methods(group):
    return Verbs(group, lambda name, selector, seed, **options: (name, selector, options))


def test_a_method_takes_the_arguments_of_its_command():
    assert methods("net").heal() == ("net-heal", "all", {})
    assert methods("net").heal(selector=2) == ("net-heal", "2", {})
    assert methods("net").partition("n1", [2, 3]) == ("net-partition", "n1", {"peer": "2,3"})
    at = methods("disk").at("n1", "wal.sync.before", "kill")
    assert at == ("disk-at", "n1", {"point": "wal.sync.before", "effect": "kill"})


@pytest.mark.parametrize(
    ("arguments", "keywords", "what"),
    [
        ((), {}, "missing a required argument: 'selector'"),
        (("n1", "50ms"), {}, "too many positional arguments"),
        (("n1",), {"bye": 1}, "'bye'"),
    ],
)
def test_a_wrong_call_shows_the_signature(arguments, keywords, what):
    with pytest.raises(TypeError, match=rf"{what}.* net\.delay\(selector, \*, seconds=.*by="):
        methods("net").delay(*arguments, **keywords)


@pytest.mark.parametrize(
    "command", ["lesson", pytest.param("test --simulated", marks=pytest.mark.long(3))]
)
def test_a_closed_pipe_is_not_blamed_on_the_machine(home, tmp_path, monkeypatch, capfd, command):
    head = 'production = "P"\nexercise = "E"\n' if command == "lesson" else ""
    (tmp_path / "mine.toml").write_text(f'title = "T"\n{head}[[step]]\nsay = "Hello"\n')
    monkeypatch.chdir(tmp_path)
    reader, writer = os.pipe()
    play = player.play
    if command == "lesson":  # `head -1` leaves after the title
        monkeypatch.setattr(player, "play", lambda *given: os.close(reader) or play(*given))
    else:
        os.close(reader)
    with (
        contextlib.suppress(BrokenPipeError),  # of the last flush
        open(writer, "w", encoding="utf-8") as pipe,
        monkeypatch.context() as patch,
    ):
        patch.setattr(sys, "stdout", pipe)
        patch.setattr(sys, "stderr", sys.stderr)  # click replaces it
        with contextlib.suppress(SystemExit):
            main([*command.split(), "mine.toml"])
    assert "Error" not in capfd.readouterr().err


def test_a_verb_that_lists_its_messages_does_not_echo_their_count(call, monkeypatch):
    def act(name, selector, **_):
        return ActionResult(name, selector, (2,), {"n2": "running"})

    monkeypatch.setattr(
        nodes, "attach", lambda _: SimpleNamespace(act=act, spec=SimpleNamespace(names=NUMBERED))
    )
    code, _, err = call("net deliver n2")
    assert (code, "--count" in err) == (0, False)


def test_config_show_has_the_values_of_a_hardware_file_below_the_flags(call, tmp_path):
    (file := tmp_path / "lab.toml").write_text(
        'disk = "2MB/s"\nnic = "1MB/s"\nregions = "us:3,eu:2"'
    )
    shown = json.loads(call(f"config show --json --hardware {file} --nic 5MB/s")[1])["settings"]
    found = {x: (shown[x]["value"], shown[x]["source"]) for x in ("disk", "nic", "nodes")}
    source = f"hardware ({file})"
    assert found == {"disk": ("2MB/s", source), "nic": ("5MB/s", "flag"), "nodes": (5, source)}
    assert call(f"config show --hardware {tmp_path}/missing.toml")[0] == Exit.USAGE


@pytest.mark.parametrize("choice", ["e", "-c e", "--name e", "-c {}", "--data {}"])
def test_config_show_has_the_stored_values_of_a_named_cluster(call, choice):
    (place := default_data_dir("e")).mkdir(parents=True)
    (place / "CLUSTER.json").write_text(ClusterSpec("e", place, 1, groups=2).to_json())
    shown = json.loads(call(f"config show {choice.format(place)} --json --retain-s 5")[1])
    found = {name: (x["value"], x["source"]) for name, x in shown["settings"].items()}
    assert (found["nodes"], found["groups"]) == ((1, "stored"), (2, "stored"))
    assert (found["retain-s"], found["prepare"][1]) == ((5, "flag"), "stored")


def test_config_show_says_that_a_named_cluster_does_not_exist(call):
    assert "no cluster 'typo' exists" in call("config show typo")[2]


@pytest.mark.parametrize(
    ("verb", "flag"), [("up", "--retain-bytes"), ("up", "--retain-s"), ("tune", "--kept-bytes")]
)
def test_the_help_of_a_log_limit_says_that_the_groups_share_it(verb, flag):
    command = raftdeck.get_command(click.Context(raftdeck), verb)
    assert "all groups of a node together" in next(x.help for x in command.params if flag in x.opts)
