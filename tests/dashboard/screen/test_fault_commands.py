"""What the commands of faults tell their user."""

from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from cluster.emulator.faults.result import ActionResult
from dashboard.cli.inject import faults, nodes


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("fail all Put", "it ends after 1 request, or in 10 s; to see its effect: raftdeck faults --all"),
        ("fail all Put --times 2 --for 5s", "after 2 requests, or in 5 s; to see its effect: raftdeck faults --all"),
        ("fail all Put --times 0", "it ends by itself in 10 s; to see its effect: raftdeck faults"),
        ("fail all Put --odds 5", "it ends by itself in 10 s; to see its effect: raftdeck faults"),
    ],
)  # fmt: skip
def test_a_fault_says_when_it_ends_and_where_its_proof_is(monkeypatch, line, hint):
    result = ActionResult("client-fail", "all", (1,), {"n1": "running"})
    monkeypatch.setattr(nodes, "attach", lambda _: Mock(act=lambda *_, **__: result))
    assert CliRunner().invoke(faults.client, line.split()).output.endswith(f"{hint}\n")


def test_the_help_lists_kinds_and_errors_by_their_api():
    text = " ".join(CliRunner().invoke(faults.client, ["fail", "--help"]).output.split())
    assert "KIND for etcd, where a get is a Range: Range, Put," in text
    assert "KIND for Kafka: Produce," in text
    assert "--error for etcd: ErrTimeout," in text
    assert "--error for Kafka: REQUEST_TIMED_OUT," in text
    assert text.count("ErrCorrupt") == 1
