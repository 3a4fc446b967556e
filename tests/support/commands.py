"""Runs the command `raftdeck`: as a process, or in the test's own process, which costs far less."""

import subprocess
import sys
from typing import NamedTuple

from click.testing import CliRunner

from dashboard.cli.main import main

RAFTDECK = (sys.executable, "-P", "-m", "dashboard.cli.main")
"""The start of a command line, for a test that needs `Popen` or a terminal."""


def run_raftdeck(*arguments, **options) -> subprocess.CompletedProcess:
    """Run the command as a process and capture its output as text. `options` go to `subprocess.run`."""
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True} | options
    check = options.pop("check", False)
    return subprocess.run([*RAFTDECK, *map(str, arguments)], check=check, **options)


class Result(NamedTuple):
    """What a command did, with the names of `subprocess.CompletedProcess`."""

    returncode: int
    stdout: str
    stderr: str


def call_raftdeck(*arguments, stdin=None) -> Result:
    """Run the command in this process. Bytes that are not UTF-8 come back as surrogates."""
    with CliRunner().isolation(input=stdin) as (out, err, _):
        try:
            code = main([str(argument) for argument in arguments])
        except SystemExit as end:
            code = end.code or 0
        sys.stdout.flush()
        sys.stderr.flush()
        return Result(code, *(x.getvalue().decode(errors="surrogateescape") for x in (out, err)))
