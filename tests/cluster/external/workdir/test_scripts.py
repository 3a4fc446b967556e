"""A script that was saved on Windows either runs, or its line ends or its encoding are named as the cause."""

import subprocess
import sys
from pathlib import Path

import pytest

from cluster.common.exits import UsageError
from cluster.external.workdir.scripts import check_scripts
from cluster.testing.chaos.workloads.own.file import read_workload
from dashboard.cli.main import main
from tests.support.commands import run_raftdeck

SHELL = "#!/bin/sh\nif true; then\n  exit 0\nfi\n"
PYTHON = "#!/usr/bin/env python3\nprint()\n"
SAVED = {
    "Windows line ends": lambda text: text.replace("\n", "\r\n").encode(),
    "carriage returns": lambda text: text.replace("\n", "\r").encode(),
    "byte order mark": lambda text: text.encode("utf-8-sig"),
    "UTF-16": lambda text: text.encode("utf-16"),
    "saved as UTF-16": lambda text: text.encode("utf-16-le"),
}


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def save(content, name="script"):
    Path(name).write_bytes(content)
    Path(name).chmod(0o755)


def answer_to(words, caplog):
    try:
        check_scripts(words)
    except UsageError as error:
        return "refused", str(error)
    return "warned" if caplog.text else "", caplog.text


@pytest.mark.parametrize("cause", SAVED)
@pytest.mark.parametrize("text", [SHELL, PYTHON], ids=["shell", "python"])
def test_a_script_that_cannot_start_is_refused_with_the_cause(cause, text):
    save(SAVED[cause](text))
    with pytest.raises((OSError, subprocess.CalledProcessError)):
        subprocess.run(["./script"], check=True, capture_output=True)
    with pytest.raises(UsageError, match=f"script .*{cause}"):
        check_scripts(["./script"])


@pytest.mark.parametrize(
    ("words", "text", "cause", "answer"),
    [
        ("sh script", SHELL, "Windows line ends", "warned"),
        ("bash -e script", SHELL, "byte order mark", "warned"),
        ("sh -c ./script", SHELL, "Windows line ends", "warned"),
        ("env A=1 ./script", PYTHON, "byte order mark", "warned"),
        ("./script", "#!/usr/bin/env -S python3 -u\nprint()\n", "Windows line ends", "warned"),
        ("python3 script", PYTHON, "UTF-16", "refused"),
        ("python3 script", PYTHON, "Windows line ends", ""),
        ("node script", PYTHON, "byte order mark", ""),
        ("cat script", SHELL, "UTF-16", ""),
        ("python3 other.py script", SHELL, "UTF-16", ""),
    ],
)
def test_only_what_cannot_start_is_refused(words, text, cause, answer, caplog):
    save(SAVED[cause](text))
    found, said = answer_to(words.split(), caplog)
    assert (found, cause in said) == (answer, bool(answer))


def test_plain_scripts_and_programs_get_no_warning(caplog):
    save(SHELL.encode())
    save(b"\0asm\1\0\0\0\r\n", "node.wasm")
    save(b"#!/bin/sh\nexit\n\0\r\n", "archive")
    for program in ("./script", "./node.wasm", "./archive", sys.executable, "sh"):
        assert answer_to([program], caplog) == ("", "")


@pytest.mark.process
@pytest.mark.parametrize(
    "words",
    [
        "test --bin ./script -w echo",
        "up --bin ./script",
        "sim run --bin ./script -w echo",
        "run -- ./script",
        "kv lock listener -- ./script",
        "up --server direct.toml",
        "up --server through.toml",
        "up --server good.toml --client ./script",
        "up --server good.toml --client client.py",
        *(
            pytest.param(f"crash-test {words}", marks=[pytest.mark.linux, pytest.mark.long(1)])
            for words in (
                "--check true -- ./script",
                "--check ./script -- true",
                "--setup ./script --check true -- true",
            )
        ),
    ],
)
def test_every_command_that_runs_a_script_names_the_cause(words, home, capsys):
    save(SHELL.encode("utf-16"))
    save(PYTHON.encode("utf-16"), "client.py")
    commands = {"direct": "./script", "through": "sh {recipe_dir}/script", "good": "sleep 1"}
    for name, command in commands.items():
        Path(f"{name}.toml").write_text(f'ports = ["client"]\n[[run]]\ncommand = "{command}"')
    assert main(words.split()) == 2
    assert "is saved as UTF-16; save it as UTF-8" in capsys.readouterr().err


@pytest.mark.process
@pytest.mark.long(3)
def test_a_check_that_fails_names_its_line_ends_once(home):
    save(SAVED["Windows line ends"](SHELL))
    done = run_raftdeck("crash-test", "--check", "sh script", "--", "true")
    assert (done.returncode, done.stderr.count("Windows line ends")) == (2, 1)


@pytest.mark.parametrize("cause", SAVED)
def test_a_workload_is_read_however_it_was_saved(cause):
    save(
        SAVED[cause]("number = 1\nraise ValueError(f'line {number + 1} has run \N{EURO SIGN}')\n"),
        "own.py",
    )
    with pytest.raises(UsageError, match="line 2 has run \N{EURO SIGN}"):
        read_workload(str(Path("own.py").absolute())).parts()
