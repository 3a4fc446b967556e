"""A step is parsed once, prints as it was parsed, and means what its words mean to the real command line."""

import json
import shlex
from random import Random

import click
import pytest

from cluster.common.exits import CommandError, UsageError
from cluster.emulator.faults.options import OPTIONS
from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.knobs.steps import Tune
from cluster.emulator.knobs.table import KNOBS, read_changes
from cluster.testing.chaos.evidence.record import EVIDENCE, Evidence, PlayedStep, read_evidence
from cluster.testing.chaos.scenario.commands import Fault, parse_command
from cluster.testing.chaos.scenario.expectations import (
    Directed,
    Expect,
    parse_expectation,
    parse_send,
)
from cluster.testing.chaos.scenario.files import as_short_toml, as_toml, load
from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.chaos.scenario.stored_commands import printed_command
from dashboard.cli.main import raftdeck

TEXTS = (
    "app=web",
    "dGVzdA==",
    "a, b",
    "my data/*",
    "-x",
    "--for",
    "--",
    "it's",
    'say "hi"',
    "a\\b",
    " a  b ",
    "$HOME",
    "#1",
    "größe",
    "5",
    "s",
    "a,",
    "region:mars",
    "",
)
SELECTORS = ("all", "leader", "n1,n2", "followers,-n3", "leader:my topic/0", "-n1", "")
WRONG_WORDS = ("--nothing", "--key", "--rolling=1", "-z")


def drawn_value(option, rng):
    if option.kind == "TEXT":
        return rng.choice(TEXTS)
    if option.kind == "SELECTOR":
        return rng.choice(SELECTORS)
    if option.words:
        return ",".join(
            rng.sample(option.words, rng.randint(1, 2) if option.kind == "WORDS" else 1)
        )
    number = rng.choice([*option.limits, rng.randint(*option.limits)])
    return f"{number}{rng.choice(['ms', ' ms'])}" if option.kind == "TIME" else str(number)


def spelled(flag, value, rng):
    flag = rng.choice({"--for": [flag, "--seconds", "--duration"]}.get(flag, [flag]))
    if flag == "--group" and rng.random() < 0.3:
        return ["-g", value]
    return rng.choice([[flag, value], [f"{flag}={value}"]])


def drawn_words(action, rng):
    """Return a command whose options stand anywhere, in any spelling, and perhaps twice."""
    arguments = [rng.choice(SELECTORS), *(drawn_value(OPTIONS[x], rng) for x in action.arguments)]
    if action.word == "heal" and rng.random() < 0.3:
        arguments = []
    if action.name == "net-partition" and rng.random() < 0.3:
        arguments.append("n3")
    flags = [OPTIONS[name] for name in action.options if name not in action.arguments]
    options = [
        [x.flag] if x.kind == "FLAG" else spelled(x.flag, drawn_value(x, rng), rng)
        for x in rng.choices(flags, k=rng.randint(0, 3) if flags else 0)
    ]
    if rng.random() < 0.1:
        options.append([rng.choice(WRONG_WORDS)])
    if rng.random() < 0.3:
        return [action.group, action.word, *(x for one in options for x in one), "--", *arguments]
    pieces = [[word] for word in arguments]
    for option in options:
        pieces.insert(rng.randint(0, len(pieces)), option)
    return [action.group, action.word, *(word for piece in pieces for word in piece)]


def real_parameters(words):
    """Return what the function of the real verb would get."""
    command, context = raftdeck, click.Context(raftdeck, info_name="raftdeck")
    name, *rest = words
    while isinstance(command := command.get_command(context, name), click.Group):
        context = click.Context(command, context, name)
        name, *rest = rest
    return command.make_context(name, rest, context).params


def real_fault(action, words):
    try:
        given = real_parameters(words)
        options = action.checked({x: given[x] for x in action.options if given[x] is not None})
    except click.UsageError, CommandError:
        return None
    return Fault(action, given["selector"], options)


def step_command(line):
    try:
        return parse_command(line)
    except CommandError:
        return None


@pytest.mark.parametrize("action", ACTIONS, ids=lambda action: action.name)
def test_a_fault_means_what_it_means_to_the_command_line_and_prints_as_itself(action):
    example = shlex.split(action.example.partition(" --seed")[0])[1:]
    assert real_fault(action, example) is not None
    rng = Random(action.name)
    for words in (example, *(drawn_words(action, rng) for _ in range(25))):
        fault = step_command(shlex.join(words))
        assert fault == real_fault(action, words), words
        if fault is not None:
            assert parse_command(str(fault)) == printed_command(str(fault)) == fault, words
            assert real_fault(action, shlex.split(str(fault))) == fault, words


@pytest.mark.parametrize("name", KNOBS)
def test_a_knob_means_what_it_means_to_the_command_line_and_prints_as_itself(name):
    rng, accepted = Random(name), 0
    numbers = [rng.randrange(1, 10**digits) for digits in range(1, 11)]
    texts = [
        *map(str, numbers),
        *(f"{x / 1000}0" for x in numbers),
        "0",
        "1",
        "2",
        "64 KiB",
        "on",
        "off",
        "none",
    ]
    texts += ["", "n2", "all", "io=direct", "classroom", "500 kB/s", "eu=2,us=1"]
    texts += KNOBS[name].values.replace(",", " ").split()
    for text in texts:
        words = ["tune", "--unsafe", *spelled(KNOBS[name].flag, text, rng)]
        try:
            real = Tune(read_changes({name: real_parameters(words)[f"knob_{name}"]}), unsafe=True)
        except CommandError:
            real = None
        assert step_command(shlex.join(words)) == real, words
        if real is not None:
            accepted += 1
            assert parse_command(str(real)) == real, words
    assert accepted


@pytest.mark.parametrize("region", TEXTS)
def test_node_add_means_what_it_means_to_the_command_line_and_prints_as_itself(region):
    for words in (["--region", region], ["--learner", f"--region={region}", "2"]):
        joining = parse_command(shlex.join(["node", "add", *words]))
        real = real_parameters(["node", "add", *words])
        assert joining == Joining(real["count"], real["learner"], real["region"])
        assert parse_command(str(joining)) == joining


@pytest.mark.parametrize(
    ("parse", "texts"),
    [
        (
            parse_command,
            ["faults", "leader why", "status --wait 'etcd:up>=2,leader=all' --timeout 0.00001"],
        ),
        (
            parse_expectation,
            [*Expect, *Directed, "leader not old", "added n3", "removed n1", "up>=2,leader=1"],
        ),
        (
            parse_expectation,
            [
                "logs n1: 1 | 2 4, n2:",
                "caught up n3",
                "caught up n3 by snapshot with 9 entries within 0.25s",
            ],
        ),
        (
            parse_send,
            [
                "stop",
                "read to n2",
                "write to all",
                "write 3 to leader",
                "add n4 to leader",
                "remove old to n1",
            ],
        ),
    ],
)
def test_queries_expectations_and_requests_print_as_they_were_written(parse, texts):
    assert [str(parse(text)) for text in texts] == texts


@pytest.mark.parametrize("text", [text for text in TEXTS if text])
def test_a_text_survives_the_file_of_a_scenario_and_the_evidence_of_its_run(text, tmp_path):
    fault = parse_command(shlex.join(["client", "fail", "all", "Put", "--key", text]))
    assert fault.options["key"] == text
    scenario = Scenario("t", "t", step=(Step(do=fault),), mix={fault: 2})
    for write in (as_toml, as_short_toml):
        (tmp_path / "t.toml").write_text(write(scenario))
        assert load(tmp_path / "t.toml") == scenario
    evidence = Evidence(scenario, 1, played=[PlayedStep(scenario.step[0], 1, fault)])
    evidence.save(tmp_path)
    assert read_evidence(tmp_path) == evidence


@pytest.mark.parametrize(
    ("spaced", "plain"),
    [
        ('node kill n1 --for "5 s"', "node kill n1 --for 5s"),
        ("node kill n1, n2 --for 5 s", "node kill n1,n2 --for 5s"),
        ("tune --kept-bytes 16 KiB --sync-ms 4 ms", "tune --kept-bytes 16KiB --sync-ms 4"),
    ],
)
def test_a_unit_or_a_list_may_have_spaces_as_in_stored_scenarios(spaced, plain):
    assert parse_command(spaced) == parse_command(plain)


@pytest.mark.parametrize("key", ["a, b", "5 s", "it's"])
def test_a_key_without_its_quotes_is_refused_and_not_changed(key):
    with pytest.raises(UsageError, match="quote"):
        parse_command(f"client fail all Put --key {key}")


@pytest.mark.parametrize("key", ["a, b", "it's", "a\\b", 'say "hi"', "app=web"])
def test_a_line_that_an_earlier_release_printed_without_quotes_keeps_its_key(key):
    fault = printed_command(f"client fail all Put --key {key} --for 1s")
    assert fault.options == {"requests": "Put", "key": key, "for_ms": 1000}


def test_the_evidence_of_an_earlier_release_opens_with_a_step_that_lacks_quotes(tmp_path):
    Evidence(Scenario("t", step=(Step(),)), 1).save(tmp_path)
    stored = json.loads((tmp_path / EVIDENCE).read_text())
    stored["scenario"]["step"][0]["do"] = "client fail all Put --key a, b"
    (tmp_path / EVIDENCE).write_text(json.dumps(stored))
    assert read_evidence(tmp_path).scenario.step[0].fault.options["key"] == "a, b"
