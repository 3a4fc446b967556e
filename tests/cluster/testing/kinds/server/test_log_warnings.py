"""The new warnings of a server become events."""

import pytest

from cluster.testing.kinds.server.log_warnings import WARNINGS_MAX, LogWarnings


def warned(log, *contents):
    warnings = LogWarnings()
    for at_ms, content in enumerate(contents):
        log.write_text(content)
        warnings.read(1, "n1", log, at_ms)
    return [(one.unix_ms, one.text.removeprefix("n1 warns: ")) for one in warnings.events]


@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("[7] 2030/01/01 10:00:00.1 [WRN] no quorum", 1),
        ('{"level":"warn","msg":"slow"}', 1),
        ('{"s":"W", "msg":"slow"}', 1),
        ("\x1b[31m10:00:00 [warning] <0.1.0> slow", 1),
        ("7:M 01 Jan 2030 10:00:00.123 # lost", 1),
        ("10:00:00 ERROR lost", 1),
        ("10:00:00 INFO the level is WARN", 0),
        ('{"level":"info","error":"EOF"}', 0),
        ("loaded without error", 0),
        ("10:00:00 raftdeck: the probe said ERR", 0),
    ],
)
def test_a_line_is_a_warning_by_its_level(tmp_path, line, count):
    assert len(warned(tmp_path / "log", "", f"{line}\n")) == count


def test_usual_and_repeated_warnings_are_left_out(tmp_path):
    usual = "WARN 1 no password\n"
    later = usual + "WARN 2 no password\nWARN lost a1f\nWARN lost 2b\n"
    assert warned(tmp_path / "log", usual, later) == [(1, "WARN lost a1f")]


def test_half_a_line_waits_and_a_rotated_log_is_read_anew(tmp_path):
    found = warned(tmp_path / "log", "", "WARN ha", "WARN half\n", "ERR x\n")
    assert found == [(2, "WARN half"), (3, "ERR x")]


def test_a_flood_is_bounded(tmp_path):
    flood = "".join(f"WARN {'x' * n}\n" for n in range(2 * WARNINGS_MAX))
    assert len(warned(tmp_path / "log", "", flood)) == WARNINGS_MAX
