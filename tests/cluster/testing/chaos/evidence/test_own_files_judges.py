"""Which ends of a server or program a fault on its own files explains."""

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.own_files import may_end_program


@pytest.mark.parametrize(
    ("action", "marks", "after_ms", "code", "is_explained"),
    [
        ("disk-full", {}, 2_000, 70, True),
        ("disk-full", {}, 4_000, 70, False),
        ("disk-full", {}, 0, 74, False),
        ("disk-slow", {}, 0, 70, False),
        ("disk-powercut", {}, 0, 70, False),
        ("disk-lie", {}, 60_000, 70, True),
        ("disk-flip", {"is_repairable": True}, 60_000, 70, True),
        ("file-flip", {}, 0, 70, False),
        ("file-flip", {"is_repairable": True}, 0, 70, True),
        ("file-flip", {"is_repairable": True}, 1, 70, False),
        ("file-flip", {"is_repairable": True, "unnoticed": True}, 60_000, 70, True),
    ],
)
def test_a_program_may_end_only_from_an_error_or_from_damage(
    action, marks, after_ms, code, is_explained
):
    fault = FaultTruth(1, action, (1,), action, 1_000, 5_000, None, 1, "", **marks)
    crash = Event(
        sequence=1,
        unix_ms=5_000 + after_ms,
        cause="system",
        kind="crashed",
        node=1,
        text="",
        effect=f"exit {code}",
    )
    assert may_end_program(fault, crash) is is_explained


@pytest.mark.parametrize("effect", ["error", "kill", "powercut"])
def test_a_crash_at_a_point_does_not_excuse_a_failed_restart(effect):
    text = f"disk at n1 wal.sync.before {effect}"
    fault = FaultTruth(1, "disk-at", (1,), text, 1_000, 5_000, None, 1, "")
    crash = Event(1, 6_000, "system", "crashed", 1, "", "exit 70")
    assert may_end_program(fault, crash) is (effect == "error")
