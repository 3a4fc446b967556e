"""What the supervisor quotes of a node's last words."""

import os
from pathlib import Path

from cluster.emulator.supervisor.children.nodelog import LINE_BYTES_MAX, LOG_BYTES_MAX, NodeLog
from cluster.emulator.supervisor.events import EventLog
from node.storage.guard import LogGuard


def last_line(tmp_path: Path, text: str) -> str:
    log = NodeLog(tmp_path / "node.log")
    descriptor = log.open()
    os.write(descriptor, text.encode() + b"\n")
    os.close(descriptor)
    [line] = log.last_lines(1)
    assert log._file is not None
    log._file.close()
    return line


def test_what_to_do_about_a_lost_log_is_quoted_whole(tmp_path):
    """A path that is cut short would tell the user to remove the wrong directory."""
    directory = tmp_path / ("d" * 100) / "n2"
    remedy = LogGuard(directory).remedy
    reason = "the log ends at segment 2, byte 500, and it was durable up to segment 2, byte 4,000"
    text = f"12:00:00 error: {directory}: {reason}: this is an older copy; {remedy}"
    line = last_line(tmp_path, text)
    assert line == text
    assert remedy.index("restore") < remedy.index("remove")
    assert EventLog().add("crashed", f"n2 crashed: {line}", cause="system").text.endswith(text)


def test_longer_lines_and_events_are_cut_after_a_word(tmp_path):
    text = "x" * (LINE_BYTES_MAX - 20) + " remove /home/anna/clusters/deck"
    assert last_line(tmp_path, text).endswith("x remove …")
    event = EventLog().add("crashed", text * 2, cause="system", effect=text * 2)
    assert event.text.endswith(" …")
    assert event.effect.endswith(" …")


def test_a_rotation_copies_only_the_end_of_a_flood(tmp_path):
    """A copy of everything never ends while the node writes faster."""
    with (tmp_path / "node.log").open("wb") as file:
        file.seek(5 * LOG_BYTES_MAX)
        file.write(b"newest\n")
    NodeLog(tmp_path / "node.log").rotate()
    kept = (tmp_path / "node.log.1").read_bytes()
    assert (len(kept), kept[-7:]) == (2 * LOG_BYTES_MAX, b"newest\n")
    assert not (tmp_path / "node.log").stat().st_size
