"""Requests and replies cross the wire unchanged, and mistakes in them are reported."""

import re
import subprocess
import sys
from typing import get_args

import pytest

from cluster.common.exits import UsageError
from cluster.common.release import VERSION, OtherVersionError
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.knobs.records import layout_of
from cluster.emulator.status.events import Event
from cluster.emulator.status.guests import GuestReport
from cluster.emulator.status.knobs import Knobs, LoadFigures
from cluster.emulator.status.sweeps import Sweep
from cluster.emulator.status.traffic import ClientFigures, Operations
from cluster.emulator.status.write_time import ClientTimes
from cluster.emulator.supervisor import protocol
from node.transport import admin
from tests.support.paths import ROOT

EVENT = Event(1, 2, "user", "mark", None, "hello")
SWEEP = Sweep(number=1, knob="nodes", values=(3, 5), rounds=2, knobs=Knobs())
GREETING = protocol.Greeting(
    data_dir="data",
    name="deck",
    version=VERSION,
    pid=7,
    run_dir="/run/deck",
    failures={"etcd": ""},
    starting=("the exporter",),
    changes=3,
    control=protocol.RequestCounts(frames_in=1),
)
LOAD = protocol.ReportLoad(
    figures=LoadFigures(acked=5),
    audits=(),
    stop="",
    layout=layout_of(Knobs(load_type="records")),
    read_mode="linearizable",
    times=[(1, 2, ClientTimes(3, 4, 5, 6))],
)
EXCHANGES = [
    (protocol.Hello(), GREETING),
    (protocol.GetSpec(), protocol.SpecDocument("{}", "/data")),
    (protocol.ReportStart(7), None),
    (protocol.GetEvents(since=1), (EVENT,)),
    (protocol.GetFaults(since=1), ()),
    (protocol.GetMessages(1, watch_ms=2, fresh=True), protocol.MessagePage([], 3, more=True)),
    (protocol.GetGuestReport(), GuestReport((), 0, ())),
    (protocol.AskNodes("put", {1: {"key": b"\xff"}}), {1: [0, b"\xff"]}),
    (protocol.Mark("hello", "3 ms", "step 1"), EVENT),
    (
        protocol.Act("kill", "leader", {"for_ms": 5}, seed=1, step="step 1", caller=7),
        ActionResult("kill", "leader", (1,), {"n1": "killed"}, ("a note",), fault=2),
    ),
    (protocol.EndFault(2), "its proof"),
    (protocol.AddNodes(2, learner=True, region="eu"), (4, 5)),
    (protocol.RunGatewayTask("drain"), None),
    (protocol.Tune({"sync_ms": 0.5, "load": True}, unsafe=True), Knobs(load=True)),
    (protocol.FollowRoll(7, stop=True), protocol.RollProgress("n1 restarts", 0.5)),
    (protocol.StartSweep("nodes", (3, 5), 2, restart=True), SWEEP),
    (protocol.GetSweep(1), SWEEP),
    (protocol.StopSweep(), None),
    (LOAD, protocol.LoadOrders(Knobs(), epoch=1, sampled=[(1, 2)])),
    (
        protocol.ReportClients(
            ClientFigures(workload="register", all=Operations(), by_node={"n1": Operations()})
        ),
        None,
    ),
]


def over_the_wire(request, reply):
    """Return what the supervisor reads of a request, and what the client reads of the reply."""
    envelope = admin.decode_request(admin.encode_request(1, request.verb, request.arguments()))
    received = protocol.decode_request(envelope.verb, envelope.args)
    answer = admin.encode_reply(admin.Reply(1, True, received.encode_reply(reply)))
    return received, request.decode_reply(admin.decode_reply(answer).payload)


def test_every_request_and_its_reply_cross_the_wire_unchanged(healthy_frame):
    exchanges = [*EXCHANGES, (protocol.GetFrame(fresh=True), healthy_frame)]
    declared = set(protocol.Request.__subclasses__())
    assert {type(request) for request, _ in exchanges} == declared
    assert set(get_args(protocol.AnyRequest.__value__)) == declared
    for exchange in exchanges:
        assert over_the_wire(*exchange) == exchange


@pytest.mark.parametrize(
    ("verb", "arguments", "text"),
    [
        ("hug", {}, "unknown control verb 'hug'"),
        ("events", {"since": "1"}, "since: expected an integer, got str"),
        ("events", {"sinse": 1}, "events: Object contains unknown field `sinse`"),
        ("act", {"action": "kill"}, "act: Object missing required field `selector`"),
        ("add", {"learner": 1}, "learner: expected true or false, got int"),
        ("tune", {"options": []}, "options: expected a map, got array"),
        (
            "mark",
            {"text": "", "step": "x" * 81},
            "step: expected a string of at most 80 characters",
        ),
    ],
)
def test_a_malformed_request_is_refused_with_the_name_of_its_field(verb, arguments, text):
    with pytest.raises(UsageError) as caught:
        protocol.decode_request(verb, arguments)
    assert str(caught.value) == text


@pytest.mark.parametrize("greeting", [{"version": "0.1.0", "pid": "other type"}, {}])
def test_the_greeting_of_another_version_is_refused_whatever_else_it_has(greeting):
    with pytest.raises(OtherVersionError, match="raftdeck down -c deck"):
        protocol.Hello().decode_reply({"name": "deck", "data_dir": "data", **greeting})


MISSPELT = """
from cluster.emulator.supervisor.control import Control
from cluster.emulator.supervisor.protocol import Act, EndFault

def use(control: Control) -> None:
    print(control.request(Act("kill", "leader", seed=1)).nodes)
    control.request(Act("kill", "leader", sead=1))
    print(control.request(Act("kill", "leader")).nodse)
    EndFault(1).encode_reply(2)
"""


@pytest.mark.long(10)
def test_mypy_reports_a_misspelt_field_of_a_request_or_a_reply(tmp_path):
    (tmp_path / "misspelt.py").write_text(MISSPELT)
    # Only these modules are read, because all that they import would take a minute.
    modules = ("supervisor/control.py", "supervisor/protocol.py", "faults/result.py")
    command = [sys.executable, "-m", "mypy", "--follow-imports=skip", tmp_path / "misspelt.py"]
    command += [f"cluster/emulator/{module}" for module in modules]
    command += ["--cache-dir", tmp_path / "cache"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    errors = re.findall(r"misspelt.py:(\d+): error: .*\[(\S+)\]$", done.stdout, re.MULTILINE)
    assert errors == [("7", "call-arg"), ("8", "attr-defined"), ("9", "arg-type")], done.stdout
