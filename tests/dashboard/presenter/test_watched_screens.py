"""The figures of a server whose files are watched, from its counters to the screens."""

from dataclasses import replace

import pytest

from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.status.figures import figure_lines
from cluster.emulator.status.nodes import DiskRates
from cluster.emulator.status.rates import Seen, rates_of
from cluster.emulator.status.servers import user_document
from cluster.emulator.status.tables import status_table
from dashboard.presenter.pages.overview.charts import latency_chart
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Size
from dashboard.screen.fault_menu import choices_for
from node.status.disk import DiskSnapshot
from node.status.metrics import NodeSnapshot
from node.status.server import ServerSnapshot
from tests.dashboard.scenes import picture_of, view_of
from tests.support.frames import frame_of, node_frame


def seen(at_s, doubt=""):
    """Each second has 250 syncs of 4 KiB."""
    disk = DiskSnapshot(
        fsyncs=250 * at_s, bytes_written=250 * 4096 * at_s, fsync_p50_ns=3_300_000,
        fsync_p99_ns=7_700_000, unsynced_bytes=5 << 20, doubt=doubt, sync_latency_us=(0,) * 12 + (250 * at_s,),
    )  # fmt: skip
    server = ServerSnapshot(ready=True)
    return Seen(at_s, NodeSnapshot(1, 1, 101, at_s * 10**9, server=server, disk=disk))


def watched(doubt=""):
    history = [seen(5), seen(6, doubt)]
    part = replace(node_frame(1), snapshot=history[-1].snapshot, rates=rates_of(history))
    return replace(frame_of(part), server="toy")


def test_a_server_that_reports_nothing_gets_its_rates_from_the_watcher():
    rates = watched().node(1).rates
    assert (rates.disk, rates.entries_per_fsync) == (DiskRates(250, 1_024_000, 4096), None)


@pytest.mark.parametrize("width", [80, 160])
@pytest.mark.parametrize("page", ["main", "overview", "node"])
def test_a_page_shows_syncs_latency_size_speed_and_unsynced_bytes(page, width):
    view = view_of("healthy", page=page, selected=1)
    text = screen_text(compose(picture_of([watched()]), view, Size(width, 40), PageInputs()))
    assert [x for x in ("250", "3.3", "4.1 kB", "1.0", "5.2 MB") if x not in text] == [], text
    assert "WAL" not in text.replace("w WAL", "")


def test_status_says_what_a_cut_would_lose_or_why_it_cannot_tell():
    assert figure_lines(watched(), 0) == [
        (
            "n1 disk: 250 fsyncs/s, median 3.3 ms, p99 7.7 ms, 4,096 bytes per fsync, 1.0 MB/s;"
            " a power cut would lose 5,242,880 bytes"
        )
    ]
    assert figure_lines(watched("it hides"), 0)[0].endswith("would prove nothing: it hides")
    assert " 250 " in status_table(watched())


def test_json_has_the_watched_figures_and_null_for_those_of_a_log():
    (node,) = user_document(watched())["nodes"]
    assert node["snapshot"]["disk"]["unsynced_bytes"] == 5 << 20
    assert (node["rates"]["disk"]["fsyncs_per_s"], node["rates"]["fsyncs_per_s"]) == (250, None)


def test_the_chart_of_latencies_shows_the_syncs_of_a_watched_server():
    picture = picture_of([watched()])
    rows = latency_chart(picture, view_of("healthy"), Size(50, 6))
    assert "█" in "".join(span[0] for row in rows for span in row)


def test_the_fault_menu_promises_nothing_about_the_log_or_exit_code_of_a_server():
    frame = watched()
    verbs = [verb for verb in ACTIONS if verb.key and verb.name in frame.kind.verbs]
    effects = " ".join(choice.effect for choice in choices_for(verbs, frame.node(1), frame))
    assert "EIO" in effects
    assert "exit" not in effects
    assert " log" not in effects
