"""One command line: units and spellings work in every verb, and wrong guesses get a suggestion."""

import io
import json
import re
import shlex
import sys
from types import SimpleNamespace

import click
import pytest

from cluster.common.exits import CommandError
from cluster.emulator.faults.options import OPTIONS
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.protocol import SpecDocument
from dashboard.cli.common import guesses, spellings
from dashboard.cli.common.commands import Verb, verb
from dashboard.cli.common.numbers import unit_of
from dashboard.cli.common.output import print_json
from dashboard.cli.common.running import State, run
from dashboard.cli.common.screens import look_of
from dashboard.cli.everyday import status
from dashboard.cli.main import main, raftdeck
from dashboard.cli.repair import log_files
from dashboard.screen.terminal import KeyDecoder


def walk(context):
    yield context
    if isinstance(context.command, click.Group):
        for name in context.command.list_commands(context):
            yield from walk(
                click.Context(context.command.get_command(context, name), context, name)
            )


ROOT = click.Context(raftdeck, info_name="raftdeck", obj=State())
ALL = {each.command_path.removeprefix("raftdeck "): each for each in walk(ROOT)}
VERBS = {path: each for path, each in ALL.items() if not isinstance(each.command, click.Group)}
OPTIONS_OF_VERBS = [(path, p) for path, each in VERBS.items() for p in each.command.params]


def split(line):
    words = shlex.split(line)
    path = next(" ".join(words[:n]) for n in (3, 2, 1) if " ".join(words[:n]) in VERBS)
    return path, words[len(path.split()) :]


def parsed(line):
    path, words = split(line)
    context = VERBS[path]
    return context.command.make_context(context.info_name, words, context.parent).params


def test_every_command_is_of_a_class_that_knows_the_spellings():
    assert all(isinstance(each.command, Verb) for each in VERBS.values())
    assert {type(ALL[path].command).__name__ for path in ALL.keys() - VERBS.keys()} == {"LazyGroup"}


def test_every_number_of_every_verb_takes_a_unit(home):
    texts = {
        "s": "{}000 ms", "ms": "{}000us", "bytes": "{}B", "MiB": "{}MiB", "MB/s": "{}MB/s",
        "%": "{}%", "count": "0.{:03}k", "count/s": "0.{:03}k/s",
    }  # fmt: skip
    numbers = [
        (path, p)
        for path, p in OPTIONS_OF_VERBS
        if isinstance(p.type, click.types.IntParamType | click.types.FloatParamType)
    ]
    assert len(numbers) > 200
    for path, parameter in numbers:
        number, unit = int(getattr(parameter.type, "min", None) or 0) + 1, unit_of(parameter)
        text = texts[unit].format(number) if number < 1_000 else f"{number / 1000}k"
        assert parameter.type.convert(text, parameter, None) == number, (path, parameter.name)
        if re.search(r"\b(seconds|bytes|MiB)\b", getattr(parameter, "help", "") or "", re.I):
            assert unit != "count", (
                f"{path} {parameter.name}: its name or metavar must state the unit"
            )


@pytest.mark.long(1, core=True)
def test_every_option_has_all_its_spellings(home):
    def outcome(path, flag):
        needed = [
            p for p in VERBS[path].command.params if p.required and isinstance(p, click.Argument)
        ]
        try:
            return parsed(f"{path} {flag} 7" + " 2" * len(needed))
        except (click.UsageError, CommandError) as error:
            return str(error)

    for path, context in VERBS.items():
        declared = {flag for each in context.command.params for flag in each.opts}
        for row in spellings.SYNONYMS:
            if own := [flag for flag in row if flag in declared]:
                for flag in set(row) - declared:
                    assert outcome(path, flag) == outcome(path, own[0]), (path, flag)


@pytest.mark.parametrize(
    ("guess", "declared"),
    [
        ("down --name t", "down --cluster t"),
        ("down t", "down -ct"),
        ("status t --timeout 1m", "status --cluster=t --timeout 60"),
        ("up t -dn5", "up --name t --detach --nodes 5"),
        ("up -c t --heartbeat-ms 0.1s", "up --name t --heartbeat-ms 100"),
        ("up --cluster ./t --retain-bytes 10MiB", "up --data ./t --retain-bytes 10485760"),
        ("load --for 5s --ops 10k --value-bytes 1KiB", "load --seconds 5 --ops 10000 --value-bytes 1024"),
        ("node pause --seconds 5s n1", "node pause n1 --for 5s"),
        ("net partition n1,n2 n3,n4,n5", "net partition n1,n2 --peer n3,n4,n5"),
        ("sql --out a.csv q", "sql --output a.csv q"),
        ("export t --out a.svg", "export t --svg a.svg"),
        ("kv get k --mode stale:500ms", "kv get k --mode stale:0.5"),
        ("kv lease grant 2m", "kv lease grant 120"),
        ("bench replication --value-bytes 1KiB,2k", "bench replication --value-bytes 1024,2000"),
    ],
)  # fmt: skip
def test_a_guess_means_what_the_declared_spelling_means(home, guess, declared):
    assert parsed(guess) == parsed(declared)


def test_values_that_look_like_spellings_stay_values(home):
    assert parsed("kv put -- --name --for").items() >= {"key": "--name", "value": "--for"}.items()
    assert parsed("kv range --prefix --name")["prefix"] == "--name"
    assert parsed("kv put k --timeout 5 s")["value"] == "s"


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("down a --cluster b", "unexpected extra argument"),
        ("down --name a --hug", "--hug"),
        ("ls --for 2s", "--for"),
        ("up --retain-bytes 10 MiB", "write 10MiB"),
        ("node pause --for 5 ms n1", "write 5ms"),
        ("up 5", "--nodes 5"),
        ("up -n 0 --power-loss false", "--power-loss takes no value"),
        ("status --json No", "--json takes no value"),
        ("down 0.5", "write --cluster 0.5"),
        ("export t --out a.png", ".svg or .cast or .jsonl"),
        ("load --seconds 5MB", "'5MB' is not a valid time"),
        ("log", "did you mean: raftdeck logs or raftdeck dlog\n"),
        ("member add", "did you mean: raftdeck node add\n"),
        ("move-leader 2", "did you mean: raftdeck node lead or raftdeck client move-leader\n"),
        ("stauts", "did you mean: raftdeck status\n"),
        ("put k v", "did you mean: raftdeck kv put\n"),
        ("kafka-topics.sh --create", "did you mean: raftdeck dlog create\n"),
        ("dlog list", "did you mean: raftdeck dlog ls\n"),
        ("kv lease keep-alive 7", "did you mean: raftdeck kv lease renew\n"),
        ("sim rn", "did you mean: raftdeck sim run\n"),
    ],
)
def test_a_wrong_line_is_answered_with_the_right_one(home, capfd, line, words):
    assert main(line.split()) == 2
    assert words in capfd.readouterr().err


def test_every_suggested_command_exists():
    assert guesses._GUESSES.keys() - ALL.keys() == {"--help", "--version"}


def test_the_help_begins_with_the_everyday_verbs(capfd):
    assert main(["--help"]) == 0
    sections = re.findall(r"^(\S.*):\n((?:  .*\n)+)", capfd.readouterr().out, re.M)[1:]
    assert sections[0][0] == "Everyday"
    assert {"up", "status", "down"} <= set(re.findall(r"^  (\w+)", sections[0][1], re.M))
    assert max(len(re.findall(r"^  \w", rows, re.M)) for _, rows in sections) < 10


def test_settings_take_units_in_the_file_and_the_environment(home, tmp_path, monkeypatch, capfd):
    (tmp_path / "c.toml").write_text('segment-bytes = "8 MiB"\nretain-s = "2h"')
    monkeypatch.setenv("RAFTDECK_ELECTION_MS_MAX", "1s")
    assert main(["--config", str(tmp_path / "c.toml"), "config", "show", "--json"]) == 0
    settings = json.loads(capfd.readouterr().out)["settings"]
    values = [settings[name]["value"] for name in ("segment-bytes", "retain-s", "election-ms-max")]
    assert values == [8 << 20, 7_200, 1_000]


def test_the_options_of_faults_take_units():
    given = {"for_ms": "5 s", "delay_ms": "2", "rate": "1MB/s", "quota": "1 KiB", "times": "1k"}
    assert [OPTIONS[name].read(text) for name, text in given.items()] == [5e3, 2e3, 1e6, 1024, 1e3]


@pytest.mark.parametrize(
    ("words", "printed"), [([], b"\xe9 \\u65e5\n"), (["--json"], b'{"a": "\\u00e9 \\ud83c\\udf55"}\n')]
)  # fmt: skip
def test_latin_1_gets_escapes_and_valid_json(monkeypatch, words, printed):
    @verb("show", example="")
    @click.option("--json", "as_json", is_flag=True)
    def show(as_json):
        print_json({"a": "é 🍕"}) if as_json else click.echo("é 日")

    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), encoding="latin-1"))
    assert run(show, words) == 0
    assert sys.stdout.buffer.getvalue() == printed


def test_under_latin_1_the_dashboard_draws_ascii_and_reads_keys(monkeypatch):
    for name in ("__stdin__", "__stdout__"):
        monkeypatch.setattr(sys, name, io.TextIOWrapper(io.BytesIO(), encoding="latin-1"))
    assert look_of(ascii_only=False, light=False, hz=None, data_dir=None).ascii_only
    assert KeyDecoder().decode(b"\xe9a") == "éa"


def test_status_with_ascii_prints_only_ascii(home, healthy_frame, monkeypatch, capfd):
    document = SpecDocument(ClusterSpec("deck", home).to_json(), str(home))
    cluster = SimpleNamespace(frame=lambda: healthy_frame, _document=document, run_dir=home)
    monkeypatch.setattr(status, "attach", lambda _: cluster)
    for words, is_ascii in (([], False), (["--ascii"], True)):
        assert main(["status", *words]) == 0
        assert "".join(capfd.readouterr()).isascii() == is_ascii


def test_the_wal_verbs_take_the_name_of_a_node_unless_a_directory_has_it(
    home, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "t" / "n2").mkdir(parents=True)
    monkeypatch.setattr(
        "cluster.operate.stored.find_stored", lambda name: SimpleNamespace(data_dir=tmp_path / name)
    )
    monkeypatch.setattr(log_files, "only_cluster", lambda: "t")
    assert parsed("wal stat N2")["directory"] == str(tmp_path / "t" / "n2")
    with VERBS[path := split("wal dump")[0]].command.make_context(path[-1], ["N2"]) as context:
        assert log_files.directories_of(context, ["N2"]) == [str(tmp_path / "t" / "n2")]
    (tmp_path / "n2").mkdir()
    assert parsed("wal stat n2")["directory"] == "n2"
    assert parsed("wal stat n2 --name t")["directory"] == str(tmp_path / "t" / "n2")
