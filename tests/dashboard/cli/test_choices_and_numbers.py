"""Every choice is accepted in any case, and every number as a script prints it."""

import click
import pytest

from cluster.client.types import LEASE, read_mode, stale
from cluster.emulator.faults.options import OPTIONS
from cluster.testing.chaos.scenario.commands import parse_fault
from cluster.testing.chaos.scenario.files import load
from dashboard.cli.main import main, raftdeck
from dashboard.course import lesson
from wal.policy import policy_of_text


def parameters(command=raftdeck):
    yield from command.params
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from parameters(command.get_command(context, name))


def test_every_choice_of_every_verb_ignores_case():
    count = 0
    for parameter in parameters():
        for kind in getattr(parameter.type, "types", [parameter.type]):
            for choice in getattr(kind, "choices", ()):
                assert kind.convert(choice.upper(), parameter, None) == choice, parameter.opts
                count += 1
    assert count > 200


def test_every_number_of_every_verb_may_have_three_decimals():
    numeric = (click.types.IntParamType, click.types.FloatParamType)
    found = [x for x in parameters() if isinstance(x.type, numeric)]
    assert len(found) > 100
    for parameter in found:
        low = getattr(parameter.type, "min", None) or 0
        value = low + 1 if isinstance(parameter.type, numeric[0]) else int(low) + 1.5
        value = min(value, getattr(parameter.type, "max", None) or value)
        assert parameter.type.convert(f"{value:.3f}", parameter, None) == value, parameter.opts


@pytest.mark.parametrize(
    ("words", "name", "value"),
    [
        ("--nemesis Kill,PAUSE", "faults", ("kill", "pause")),
        ("--topology Grid", "topology", "grid"),
        ("--availability TOTAL", "availability_min", 1),
        ("--consistency-models Serializable", "consistency_models", ("serializable",)),
        ("--server Kafka", "server", "kafka"),
        ("--server Mine.toml", "server", "Mine.toml"),
        ("-w Lin-KV", "kind", "lin-kv"),
    ],
)
def test_words_in_a_text_ignore_case(words, name, value):
    verb = raftdeck.get_command(click.Context(raftdeck), "test")
    assert verb.make_context("test", words.split()).params[name] == value


def test_a_setting_ignores_case_in_the_environment_and_in_the_file(tmp_path, monkeypatch, capsys):
    (tmp_path / "own.toml").write_text('engine = "LMDB"')
    monkeypatch.setenv("RAFTDECK_COMPRESSION", "Zstd")
    assert main(["--config", str(tmp_path / "own.toml"), "config", "show", "--json"]) == 0
    shown = capsys.readouterr().out
    assert '"lmdb"' in shown
    assert '"zstd"' in shown


def test_the_words_of_faults_ignore_case():
    for option in OPTIONS.values():
        for word in option.words:
            assert option.read(word.swapcase()) == option.read(word) == word
    assert OPTIONS["messages"].read("append,type:Gossip") == "Append,type:Gossip"
    assert parse_fault("client fail all PUT --error errtimeout") == parse_fault(
        "client fail all put --error ErrTimeout"
    )


def test_the_choices_of_a_scenario_ignore_case(tmp_path):
    (tmp_path / "own.toml").write_text(
        'title = "T"\ncluster = { engine = "LMDB" }\nworkload = { kind = "CAS" }\nnemesis = { faults = ["Kill"] }'
    )
    found = load(tmp_path / "own.toml")
    assert (found.cluster.engine, found.workload.kind) == ("lmdb", "cas")
    assert found.nemesis.faults == ("kill",)


def test_read_modes_and_log_policies_ignore_case():
    assert (read_mode("Lease"), read_mode("STALE:2s")) == (LEASE, stale(2))
    assert policy_of_text("Buffered") == policy_of_text("buffered")


def test_the_choices_of_a_lesson_ignore_case(tmp_path):
    text = 'title = "T"\nproduction = "P"\nexercise = "E"\npage = "LAB"\n[[step]]\nsay = "Hello."'
    (tmp_path / "own.toml").write_text(text)
    assert lesson.load(tmp_path / "own.toml").page == "lab"
