"""A program may make its reply by editing the request."""

import sys
from pathlib import Path

import pytest

from cluster.testing.sim.guests.choice import adapted
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from tests.cluster.testing.sim.adapted import run_source, short
from tests.cluster.testing.sim.directories import working_directory  # noqa: F401

pytestmark = [pytest.mark.process, pytest.mark.long(3)]
EDITS = """
import json, sys
for message in map(json.loads, sys.stdin):
    body = message["body"]
    body.update(type=body["type"] + "_ok", in_reply_to=body.pop("msg_id"))
    message.update(src=message["dest"], dest=message["src"])
    print(json.dumps(message), flush=True)
"""
DONE = '    print(json.dumps(message | {"dest": "raftdeck", "body": {"type": "done"}}), flush=True)'


@pytest.mark.parametrize("done", ["", DONE], ids=["adapted", "opted in"])
def test_a_program_that_returns_all_fields_of_a_request_passes(done):
    Path("edits.py").write_text(EDITS + done)
    given = command_for([sys.executable, "edits.py"], 60)
    with Processes(adapted(given, print)) as processes:
        run = run_guest(short("echo", 1), processes)
    assert (run.failure, run.unknown) == (None, "")
    assert (processes.command is given) == bool(done)


def test_a_field_now_that_the_program_adds_itself_fails_as_on_real_time():
    run = run_source("adds.py", EDITS.replace("update(src", "update(now=1, src"))
    assert "unknown field `now`" in run.failure.text
