"""`raftdeck check`: verdicts, exit codes, documents, drawings, and what it says of bad input."""

import contextlib
import json
import random
import re
import subprocess
from functools import partial

import psutil
import pytest

from cluster.common.exits import Exit
from cluster.testing.check.judge import JUDGES
from cluster.testing.check.sample import SampleSpec, sample_history
from dashboard.cli.main import main
from dashboard.cli.testing.check import EXPORTS, FORMATS, MODELS, check
from tests.cluster.testing.check.random_runs import as_log, has_order, register_step, run
from tests.cluster.testing.check.texts import exported
from tests.support.children import child_process
from tests.support.commands import RAFTDECK, call_raftdeck, run_raftdeck

GOOD = "0 :invoke :write 1\n0 :ok :write 1\n0 :invoke :read\n0 :ok :read 1\n"
BAD = GOOD.replace(":ok :read 1", ":ok :read 2")

call = partial(call_raftdeck, "check")


@pytest.fixture
def file(tmp_path):
    def write(text, name="history.txt"):
        path = tmp_path / name
        path.write_text(text)
        return path

    return write


def test_the_choices_of_the_command_are_the_ones_there_are():
    from cluster.testing.check import budget
    from cluster.testing.check.formats import detect, exports

    defaults = {option.name: option.default for option in check.params}
    assert (defaults["timeout"], defaults["memory"]) == (budget.TIMEOUT_S, budget.MEMORY_MIB)
    assert set(MODELS) == set(JUDGES)
    assert set(FORMATS) == {member.value for member in detect.Format}
    assert set(EXPORTS) == set(exports.EXPORTS)


@pytest.mark.parametrize(
    ("text", "model", "verdict", "exit_code"),
    [
        (GOOD, "register", "pass", Exit.HELD),
        (GOOD, "cas", "pass", Exit.HELD),
        (BAD, "register", "fail", Exit.FAILED),
        ("0 :invoke :add 1\n0 :ok :add 1\n", "set", "unknown", Exit.UNKNOWN),
    ],
)
def test_a_verdict_is_an_exit_code_a_line_and_a_document(file, text, *, model, verdict, exit_code):
    path = file(text)
    code, out, _ = call(path, "--model", model)
    assert code == exit_code
    assert out.startswith(f"{verdict}  {path}")
    code, out, _ = call(path, "--model", model, "--json")
    assert code == exit_code
    document = json.loads(out)
    assert (document["schema"], document["verdict"]) == ("raftdeck.check/1", verdict)
    assert document["checks"][0]["verdict"] == verdict


def test_a_failure_says_what_and_where(file):
    _, out, _ = call(file(BAD), "--model", "cas")
    assert "read → 2 (process 0, line 3): finds 1" in out
    _, out, _ = call(file(BAD), "--model", "cas", "--json")
    document = json.loads(out)
    assert document["checks"][0]["counterexample"]["lines"] == [3]


@pytest.mark.parametrize("key", ["{[1 2] 3}", "#{1 2}", "[:a {#{1} 2}]"])
def test_a_failing_key_may_be_anything(file, key):
    events = [("invoke", "read", "nil"), ("ok", "read", "3")]
    text = "\n".join(
        f"{{:process 0, :type :{type_}, :f :{f}, :key {key}, :value {value}}}"
        for type_, f, value in events
    )
    code, out, _ = call(file(text), "--model", "register", "--json")
    assert code == Exit.FAILED
    assert "counterexample" in json.loads(out)["checks"][0]


@pytest.mark.parametrize("way", ["auto", "zones", "wgl"])
def test_each_way_of_deciding_gives_the_same_verdict(file, way):
    assert call(file(GOOD), "--model", "register", "--by", way)[0] == Exit.HELD
    assert call(file(BAD), "--model", "register", "--by", way)[0] == Exit.FAILED


def test_a_way_that_does_not_apply_is_unknown(file):
    code, out, _ = call(file(GOOD), "--model", "register", "--by", "witness")
    assert code == Exit.UNKNOWN
    assert "position" in out
    again = GOOD + "0 :invoke :write 1\n0 :ok :write 1\n"
    assert call(file(again), "--model", "register", "--by", "zones")[0] == Exit.UNKNOWN


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "empty"),
        ("nothing here", "line 1"),
        ("{:process 0}", "line 1"),
        ("0 :ok :read", "begun"),
    ],
)
def test_a_bad_history_is_a_usage_error_with_its_line(file, text, words):
    path = file(text)
    code, out, err = call(path, "--model", "register", "--json")
    assert (code, out) == (Exit.USAGE, "")
    assert err.startswith(f"Error: {path}: ")
    assert words in err


def test_a_file_that_is_not_there_is_a_usage_error(tmp_path):
    code, _, err = call(tmp_path / "none.edn", "--model", "register")
    assert code == Exit.USAGE
    assert "no such file" in err
    assert call(tmp_path, "--model", "register")[0] == Exit.USAGE


@pytest.mark.usefixtures("heeds_permissions")
def test_a_file_that_may_not_be_read_is_the_environments_fault(file):
    path = file(GOOD)
    path.chmod(0)
    assert call(path, "--model", "register")[0] == Exit.UNFIT


@pytest.mark.parametrize(
    "arguments", [(), ("--model", "stack"), ("--model", "set", "--timeout", "0")]
)
def test_bad_arguments_name_the_good_ones(file, arguments):
    code, _, err = call(file(GOOD), *arguments)
    assert code == Exit.USAGE
    assert "--help" in err or "--model register|cas" in err


@pytest.mark.parametrize("kind", EXPORTS)
def test_an_export_is_judged_like_its_original(file, tmp_path, kind):
    for text, exit_code in ((GOOD, Exit.HELD), (BAD, Exit.FAILED)):
        target = tmp_path / f"out.{kind}"
        code, _, err = call(file(text), "--model", "register", "--export", kind, target)
        assert code == exit_code
        assert str(target) in err
        assert call(target, "--model", "register")[0] == exit_code


def test_a_history_that_names_its_model_needs_no_option(file, tmp_path):
    target = tmp_path / "out.jsonl"
    call(file(BAD), "--model", "register", "--export", "jsonl", target)
    assert json.loads(target.read_text().splitlines()[0])["model"] == "register"
    code, out, _ = call(target)
    assert (code, "(register)" in out) == (Exit.FAILED, True)
    target.write_text('# by hand\n{"schema": "raftdeck.history/1", "model": "stack"}\n')
    code, _, err = call(target)
    assert (code, "--model register|cas" in err) == (Exit.USAGE, True)


@pytest.mark.long(1)
def test_standard_input_is_a_file_too():
    answer = run_raftdeck("check", "-", "--model", "register", input=BAD.encode(), text=False)
    assert answer.returncode == Exit.FAILED
    assert answer.stdout.startswith(b"fail")


# ---- the picture ---------------------------------------------------------------------------------


def test_the_picture_stands_alone_and_shows_the_culprit(file, tmp_path):
    target = tmp_path / "why.html"
    text = BAD.replace(":write 1", ':write "<b>"').replace("0 :invoke :read", "1 :invoke :read")
    text = text.replace("0 :ok :read", "1 :ok :read")
    code, out, _ = call(file(text), "--model", "cas", "--html", target, "--json")
    assert code == Exit.FAILED
    assert json.loads(out)["html"] == str(target)
    content = target.read_text()
    assert not re.search(r"(?i)<script|\b(src|href)=", content)
    assert len(re.findall(r'<rect [^>]*class="[^"]*bad', content)) == 1
    assert "<b>" not in content
    assert "write &lt;b&gt;</text>" in content
    assert "prefers-color-scheme: dark" in content


def test_there_is_nothing_to_draw_of_a_pass(file, tmp_path):
    target = tmp_path / "why.html"
    code, _, err = call(file(GOOD), "--model", "cas", "--html", target)
    assert code == Exit.HELD
    assert "nothing to draw" in err
    assert not target.exists()


# ---- the budget ----------------------------------------------------------------------------------


@pytest.mark.long(3)
def test_memory_is_bounded_by_a_flag():
    """Measured from outside: the most that the process ever held, reading what has no end."""
    bound_mib = 80
    command = [*RAFTDECK, "check", "-", "--model", "counter", "--memory", str(bound_mib)]
    with (
        child_process(["yes", "0 :invoke :read"], stdout=subprocess.PIPE) as endless,
        child_process(command, stdin=endless.stdout, stdout=subprocess.PIPE) as process,
    ):
        watched = psutil.Process(process.pid)
        most = 0
        while process.poll() is None:
            with contextlib.suppress(psutil.NoSuchProcess, subprocess.TimeoutExpired):
                most = max(most, watched.memory_info().rss)
                process.wait(0.02)
        out, _ = process.communicate(timeout=10)
    assert process.returncode == Exit.UNKNOWN, out
    assert b"--memory" in out
    assert 40 < most / 2**20 < bound_mib * 1.2


def test_thinking_time_is_bounded_by_a_flag(file):
    """Different amounts of either sign, all at once, and an odd sum of even ones: 2^26 states."""
    lines = [f"{n} :invoke :add {2 * (-3) ** n}" for n in range(26)]
    path = file("\n".join([*lines, "99 :invoke :read", "99 :ok :read 1"]))
    code, out, _ = call(path, "--model", "counter", "--timeout", "0.3")
    assert code == Exit.UNKNOWN
    assert "--timeout" in out


# ---- whole histories -----------------------------------------------------------------------------


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("kind", ["register", "kv-append", "counter"])
def test_a_sample_passes_as_a_file(file, kind):
    history = sample_history(SampleSpec(500, keys=5, kind=kind, crash_percent=2))
    assert call(file(exported(history, "jsonl", kind)), "--model", kind)[0] == Exit.HELD


# ---- the bench -----------------------------------------------------------------------------------


@pytest.mark.long(1, core=True)
def test_the_bench_judges_what_it_makes_and_labelled_histories(tmp_path, capfd):
    (tmp_path / "a.log").write_text(GOOD)
    (tmp_path / "b.log").write_text(BAD)
    (tmp_path / "VERDICTS.tsv").write_text("a.log\tlinearizable\nb.log\tnot-linearizable\n")
    command = ["bench", "check", "--quick", "--operations", "300", "--labelled", str(tmp_path)]
    assert main([*command, "--json"]) == Exit.HELD
    document = json.loads(capfd.readouterr().out)
    assert document["schema"] == "raftdeck.bench/1"
    names = {ratio["name"]: ratio for ratio in document["ratios"]}
    assert set(names) == {
        "witness_seconds", "wgl_seconds", "labelled_longest_seconds", "labelled_disagreements",
    }  # fmt: skip
    assert len(document["rows"]) == 5
    (tmp_path / "VERDICTS.tsv").write_text("b.log linearizable\n")
    assert main(command) == Exit.FAILED
    assert "labelled_disagreements" in capfd.readouterr().out
    (tmp_path / "VERDICTS.tsv").write_text("b.log perhaps\n")
    assert main(command) == Exit.USAGE


def test_every_labelled_history_is_judged_as_it_is_labelled(tmp_path, capfd):
    """The labels come from the definition of linearizability, tried on every order."""

    def ask(drawn):
        value = drawn.choice((None, 1, 2))
        return {"f": "write" if value else "read", "arg": value}

    stream, labels = random.Random(1), {}
    for number in range(60):
        ops = run(stream, 5, ask, lambda op: op["arg"] or stream.choice((1, 2)))
        (tmp_path / f"{number}.log").write_text(as_log(ops, stream))
        holds = has_order(ops, None, register_step)
        labels[f"{number}.log"] = "linearizable" if holds else "not-linearizable"
    assert len(set(labels.values())) == 2
    (tmp_path / "VERDICTS.tsv").write_text("".join(f"{x}\t{y}\n" for x, y in labels.items()))
    command = ["bench", "check", "--quick", "--operations", "300", "--labelled", str(tmp_path)]
    assert main([*command, "--json"]) == Exit.HELD
    ratios = json.loads(capfd.readouterr().out)["ratios"]
    values = {ratio["name"]: ratio["value"] for ratio in ratios}
    assert values["labelled_disagreements"] == 0


@pytest.mark.parametrize("device", ["/dev/full", "/dev/zero", "/dev/null"])
@pytest.mark.linux
def test_a_device_is_no_history(device):
    code, _, err = call(device, "--model", "register")
    assert code == Exit.USAGE
    assert f"{device}: this is a device" in err
