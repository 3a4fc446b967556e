"""The figures and times of a real cluster, held against each other, the kernel and this process's clock.

Nothing here depends on speed. Texts are compared within one frame, totals between two moments of rest, and a rate or
a time with the bounds that the readings before and after it give.
"""

import os
import random
import re
import signal
import sys
import threading
import time
from bisect import bisect_left, bisect_right
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from operator import lt
from typing import get_args

import psutil
import pytest

from cluster.client.api import Client
from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status import columns
from cluster.emulator.status.figures import figure_lines, figures_of
from cluster.emulator.status.narrator import marks
from cluster.emulator.status.nodes import FRESH_MS
from cluster.emulator.status.tables import headline, status_table
from cluster.emulator.supervisor.control import LateSupervisorError, MessageFeed
from cluster.services.metrics.families import own_points
from cluster.services.sql.telemetry import _metrics
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Page, Size, View
from node.system.counters import cpu_seconds, written_bytes
from tests.dashboard.scenes import picture_of
from tests.support.suites import sized
from tests.support.waiting import wait_until

pytestmark = pytest.mark.process

WAIT_S = 60
VALUE_BYTES = 16_384
SLACK_MS = 250
"""A frame's times come from two clocks, and a busy machine may come between their readings."""
RATE = r"(<?\d[\d,.]*) ?([kMB]?)"
NUMBER = r"<?(\d[\d,]*\.?\d*)"
COUNTERS = {
    "log_bytes_per_s": lambda x: x.wal.bytes_written + (x.dlog.written_bytes if x.dlog else 0),
    "log_fsyncs_per_s": lambda x: x.wal.fsyncs + (x.dlog.fsyncs if x.dlog else 0),
    "writes_per_s": lambda x: x.writes.acked,
    "user_bytes_per_s": lambda x: x.writes.user_bytes,
}


@pytest.fixture
def cluster(tmp_path):
    spec = ClusterSpec("true", tmp_path / "data", retain_bytes=1 << 30)
    with LocalCluster.launch(spec) as running:
        running.wait_ready(WAIT_S)
        yield running


def until(look, is_met):
    """Return the first result of `look` that meets a condition."""
    seen = []
    assert wait_until(lambda: seen.append(look()) or is_met(seen[-1]), WAIT_S), seen[-1]
    return seen[-1]


def now_ms():
    return time.time_ns() // 1_000_000


def number(text):
    return float(text.replace(",", "").lstrip("<"))


def in_megabytes(pattern, text):
    """Return a shown rate as MB/s, with the digits that were shown."""
    shown, unit = re.search(pattern, text).groups()
    shift = {"k": 3, "B": 6}.get(unit, 0)
    digits = len(shown.partition(".")[2]) + shift
    return f"{'<' if '<' in shown else ''}{number(shown) / 10**shift:.{digits}f}"


def near(text):
    """Return what a rounded number may stand for."""
    digits = len(text.partition(".")[2])
    return pytest.approx(number(text), abs=10**-digits * (1 if "<" in text else 0.501))


# ---- one frame on all screens ----------------------------------------------------------------


def screen(frames, size, **view):
    return screen_text(compose(picture_of(frames), View(**view), Size(*size), PageInputs()))


def cell(text, title, node, *, first="node"):
    """Return the word that ends below the end of a title, in a node's row."""
    lines = text.splitlines()
    titles = next(x for x in lines if re.match(rf"\W*{first} +role ", x, re.IGNORECASE))
    row = next(x for x in lines[lines.index(titles) :] if re.match(rf"\W*n{node} ", x))
    return row[: titles.index(title) + len(title)].split()[-1]


def check_tables(frames):
    """Each column has one value in `status`, on the first screen, in the overview and on a node's page."""
    frame = frames[-1]
    status, overview = status_table(frame), screen(frames, (220, 50), page="overview")
    firsts = screen(frames, (80, 24)), screen(frames, (120, 36))
    for part in frame.nodes:
        for column in columns.COLUMNS[: columns.COLUMNS.index(columns.DISK_RATE)]:
            if not column.header or not column.value or column in (columns.PID, columns.APPLIED):
                continue
            if (value := column.of(columns.Reading(frame, part))) is None:
                continue
            shown = [cell(status, column.header, part.node)]
            if column in (columns.COMMIT, columns.BEHIND, columns.PER_FSYNC, columns.WAL_RATE):
                shown += [cell(text, column.title, part.node) for text in firsts]
            shown.append(overview_cell(overview, column, part.node))
            assert all(value == near(text) for text in shown), (column.title, value, shown)
        page = screen(frames, (200, 50), page="node", selected=part.node)
        assert re.search(r"WAL MB/s +(\S+)", page)[1] == cell(status, "MB/S", part.node)


def overview_cell(text, column, node):
    lines = text.splitlines()
    place = next(at for at, x in enumerate(lines) if re.match(r"\W*node +role ", x))
    upper, _, lower = (column.lines or column.title).rpartition("\n")
    ends = (found.end() for found in re.finditer(re.escape(lower), lines[place]))
    end = next(end for end in ends if lines[place - 1][:end].endswith(upper))
    return next(x for x in lines[place:] if re.match(rf"\W*n{node} ", x))[:end].split()[-1]


def check_sums(frames):
    """The tiles and the lines of `status` are the sums and ratios of what stands beside them."""
    frame = frames[-1]
    logs_mb = sum(columns.WAL_RATE.of(columns.Reading(frame, x)) for x in frame.nodes)
    narrow, wide = screen(frames, (80, 24)), screen(frames, (120, 36))
    for text in (narrow, wide):
        assert logs_mb == near(re.search(r"││ (\S+) MB/s", text)[1]), text
    if lines := "\n".join(figure_lines(frame, 0)):
        assert logs_mb == near(in_megabytes(rf"WALs {RATE}", lines))
        writes = re.search(rf"Writes/s {NUMBER}", wide)[1]
        assert re.search(rf"all clients: {NUMBER}", lines)[1] == writes


def check_exports(frame):
    """Prometheus and the table of telemetry count what the screens count."""
    points = {(x.family.name, x.labels.get("node")): x.value for x in own_points(frame)}
    for part in frame.nodes:
        names = (f"raftdeck_{log}_written_bytes_total" for log in ("wal", "dlog"))
        exported = sum(points.get((name, f"n{part.node}"), 0) for name in names)
        assert exported == COUNTERS["log_bytes_per_s"](part.snapshot)
        row, reading = _metrics(part), columns.Reading(frame, part)
        assert row["wal_mb_per_s"] == pytest.approx(columns.WAL_RATE.of(reading), abs=0.001)
        assert row["fsyncs_per_s"] == pytest.approx(columns.FSYNCS.of(reading), abs=0.1)


def is_calm(frame):
    """Whether all nodes report for the same moment, so that every cell has a number."""
    is_known = all(x.fresh and x.rates and not frame.late_ms(x) for x in frame.nodes)
    is_known &= not any(x.returning for x in frame.nodes)
    return is_known and len(frame.healthy()) == len(frame.nodes)


def check_agreement(frames):
    check_tables(frames)
    check_sums(frames)
    check_exports(frames[-1])


# ---- many frames, and the kernel -------------------------------------------------------------


def check_rates(frames):
    """A rate lies between the growths of its counter since the readings before and after its second began."""
    checked = 0
    for node in (1, 2, 3):
        parts = [(x.unix_ms - x.node(node).snapshot_age_ms, x.node(node)) for x in frames]
        parts.sort(key=lambda pair: pair[1].snapshot.uptime_ns)
        times = [at_ms for at_ms, _ in parts]
        for at_ms, part in parts:
            before = bisect_right(times, at_ms - 1_000 - SLACK_MS) - 1
            after = min(bisect_left(times, at_ms - 1_000 + SLACK_MS), len(parts) - 1)
            for name, count in COUNTERS.items() if before >= 0 and part.rates else ():
                least, most = (
                    count(part.snapshot) - count(parts[x][1].snapshot) for x in (after, before)
                )
                assert least - 1 <= getattr(part.rates, name) <= most + 1, (name, node)
                checked += least > 0
    return checked


def at_rest(cluster):
    """Return a frame and each node's readings from outside, with no write between them."""

    def look():
        frame = cluster.frame()
        outside = {x.node: from_outside(cluster, x) for x in frame.nodes}
        return frame, outside, cluster.frame()

    def totals(frame):
        return [
            COUNTERS["log_bytes_per_s"](x.snapshot) for x in frame.nodes
        ], frame.load and frame.load.acked

    def rests(found):
        is_idle = is_calm(found[0]) and not figures_of(found[0]).wal_bytes_per_s
        return is_idle and totals(found[0]) == totals(found[2])

    return until(look, rests)[:2]


def from_outside(cluster, part):
    """The logs are without the zeros that are written ahead of the records."""
    files = (cluster.spec.data_dir / f"n{part.node}").rglob("*.wal")
    return {
        "logs": sum(len(path.read_bytes().rstrip(b"\0")) for path in files),
        "written": written_bytes(part.process.pid),
        "cpu_s": cpu_seconds(part.process.pid),
        "at_s": time.monotonic(),
    }


def check_totals(first, last):
    (old_frame, old), (new_frame, new) = first, last
    acked = user_bytes = 0
    for before, after in zip(old_frame.nodes, new_frame.nodes, strict=True):
        grown = {
            name: count(after.snapshot) - count(before.snapshot) for name, count in COUNTERS.items()
        }
        outside = {name: new[after.node][name] - old[after.node][name] for name in new[after.node]}
        assert grown["log_bytes_per_s"] == pytest.approx(outside["logs"], rel=0.01, abs=4_096)
        if sys.platform == "linux":  # the kernel also counts the writes that wake a thread
            all_files = after.snapshot.writes.file_bytes - before.snapshot.writes.file_bytes
            assert all_files == pytest.approx(outside["written"], rel=0.05)
            assert all_files >= 0.99 * grown["log_bytes_per_s"]
        resident = psutil.Process(after.process.pid).memory_info().rss
        assert after.process.rss_bytes == pytest.approx(resident, rel=0.2)
        acked, user_bytes = acked + grown["writes_per_s"], user_bytes + grown["user_bytes_per_s"]
    assert user_bytes == pytest.approx(new_frame.load.acked * VALUE_BYTES, rel=0.1)
    assert acked == pytest.approx(new_frame.load.acked, abs=16)  # the load also creates its log


def check_cpu(frames, first, last):
    """The kernel's mean over the whole time lies between the lowest and the highest value that was shown."""
    for node, old in first[1].items():
        new = last[1][node]
        mean = 100 * (new["cpu_s"] - old["cpu_s"]) / (new["at_s"] - old["at_s"])
        shown = [x for frame in frames if (x := frame.node(node).process.cpu_percent) is not None]
        assert min(shown) - 4 <= mean <= max(shown) + 4


@pytest.mark.long(10)
@pytest.mark.parametrize("load_type", KNOBS["load_type"].steps)
def test_under_a_load_all_figures_agree_with_each_other_and_with_the_kernel(cluster, load_type):
    frames = []
    with closing(cluster.stream()) as stream:

        def watch():
            frames.append(stream.newest(WAIT_S))
            return frames[-1]

        def is_busy(frame):
            return is_calm(frame) and all(
                x.rates.log_bytes_per_s > VALUE_BYTES for x in frame.nodes
            )

        first = at_rest(cluster)
        cluster.tune(load=True, load_type=load_type, writers=4, value_bytes=VALUE_BYTES, rate=50)
        until(watch, lambda frame: is_busy(frame) and check_rates(frames) >= 60)
        busy = list(frames)
        cluster.tune(load=False)
        until(watch, lambda frame: not figures_of(frame).wal_bytes_per_s)
        last = at_rest(cluster)
    check_agreement(busy)
    for part in busy[-1].nodes:  # every write is an entry or a record in a log of each node
        assert part.rates.shown_entries_per_fsync * part.rates.shown_fsyncs_per_s >= 1
    check_rates(frames)
    check_totals(first, last)
    check_cpu([first[0], *frames, last[0]], first, last)
    with closing(Recording.open(cluster.spec.data_dir)) as recording:
        recorded = until(lambda: recording.frame_at(busy[-1].unix_ms), bool)
    if recorded.sequence == busy[-1].sequence:  # a busy recorder leaves frames out
        assert recorded.nodes == busy[-1].nodes


# ---- times -----------------------------------------------------------------------------------


def dozes(frame):
    if not is_calm(frame):
        return False
    followers = (x for x in frame.nodes if x.node != frame.leader())
    links = (x for part in followers for x in part.snapshot.links if x.node == frame.leader())
    return all(link.excused_ns > 500_000_000 for link in links)


@pytest.mark.long(3, core=True)
def test_while_the_cluster_dozes_its_times_are_those_of_an_outside_clock(cluster):
    frame = until(cluster.last_frame, dozes)
    leader = frame.node(frame.leader())
    asked_ms = now_ms()
    os.kill(leader.process.pid, signal.SIGSTOP)  # a verb would rouse the nodes
    try:
        until(psutil.Process(leader.process.pid).status, lambda x: x == psutil.STATUS_STOPPED)
        frozen_ms = now_ms()
        after = until(cluster.last_frame, lambda x: x.leader() not in (None, leader.node))
        seen_ms = now_ms()
    finally:
        os.kill(leader.process.pid, signal.SIGCONT)

    check_agreement([frame])
    assert figures_of(frame).wal_bytes_per_s == figures_of(frame).writes_per_s == 0
    assert [event.cause for event in frame.events if event.kind == "started"] == ["system"] * 3
    assert "by you" not in screen([frame], (120, 36))

    frozen, elected = (
        next(x for x in reversed(after.events) if x.kind == kind) for kind in ("frozen", "leader")
    )
    assert asked_ms <= frozen.unix_ms <= elected.unix_ms <= seen_ms
    assert after.node(leader.node).process.since_unix_ms == pytest.approx(
        frozen.unix_ms, abs=SLACK_MS
    )
    if gap := re.search(r"(\d+) ms leaderless", elected.effect):
        assert int(gap[1]) == pytest.approx(elected.unix_ms - frozen.unix_ms, abs=SLACK_MS)

    # The old leader has sent nothing since it was frozen. Its last message may have been read a little later.
    winner = after.node(after.leader())
    state, told_ms = winner.group(), after.unix_ms - winner.snapshot_age_ms
    lost_ms = told_ms - (winner.snapshot.uptime_ns - state.lost_at_ns) / 1e6
    if silence := re.search(r"no heartbeat from n\d for (\d+) ms", elected.effect):
        assert int(silence[1]) >= lost_ms - frozen_ms - SLACK_MS
    (link,) = (x for x in winner.snapshot.links if x.node == leader.node)
    assert link.heard_ago_ns / 1e6 >= told_ms - frozen_ms - SLACK_MS


# ---- random faults, while the supervisor gets little CPU -------------------------------------

FAULTS = (("kill", "start"), ("pause", "resume"), ("net-isolate", "heal"))
OUTAGE = re.compile(r"NO LEADER|NO QUORUM")


def write_until(stop, cluster, writes):
    """Note when each acknowledged write began and ended."""
    with Client(cluster.endpoints(), WAIT_S) as client:
        while not stop.wait(0.005):
            began_ms = now_ms()
            client.put(b"key", b"value")
            writes.append((began_ms, now_ms()))


def watch_until(stop, cluster, late):
    """Ask for frames and for all messages, as the ring page does."""
    with closing(cluster.stream()) as stream, MessageFeed(cluster.run_dir) as feed:
        while not stop.is_set():
            late += frame.late() if (frame := stream.newest(0.2)) else ()
            with suppress(LateSupervisorError):
                feed.take()


def starve(cluster, rng, writes):
    """Stop the supervisor after each tick of CPU time, while the client writes. One pause outlasts its standing requests."""
    pid = cluster.supervisor_pid
    for pause_ms in rng.sample([100, 200, 300, 300, 500, 5_500], 6):
        os.kill(pid, signal.SIGSTOP)
        try:
            end_ms, used_s = now_ms() + pause_ms, cpu_seconds(pid)
            until(lambda: writes[-1][1], partial(lt, end_ms))
        finally:
            os.kill(pid, signal.SIGCONT)
        until(lambda: cpu_seconds(pid), partial(lt, used_s))


def check_pages(frames):
    """Every page tells of the same outage, or of none. Return whether they tell of one."""
    frame, picture = frames[-1], picture_of(frames)
    is_out = "no leader" in headline(frame) or "NO QUORUM" in headline(frame)
    for page in get_args(Page):
        text = screen_text(compose(picture, View(page=page), Size(120, 36), PageInputs()))
        assert bool(OUTAGE.search(text)) == is_out, text
    return is_out


def check_against_writes(frame, writes, changes):
    """Between changes, the frame denies no write that began and ended in the second that it describes."""
    ages = [x.snapshot_age_ms for x in frame.nodes if x.fresh] or [0]
    first_ms, last_ms = frame.unix_ms - min(ages) - 1_000, frame.unix_ms - max(ages)
    if any(began - SLACK_MS < frame.unix_ms < ended + 2 * FRESH_MS for began, ended in changes):
        return False
    if not any(
        first_ms + SLACK_MS < began and ended < last_ms - SLACK_MS for began, ended in writes
    ):
        return False
    assert figures_of(frame).writes_per_s != 0, status_table(frame)
    return True


@pytest.mark.long(30)
def test_under_random_faults_and_a_starved_supervisor_no_frame_contradicts_the_clients(tmp_path):
    print("seed", seed := sized(1, random.randrange(1 << 32)))
    rng, stop, writes, changes, late = random.Random(seed), threading.Event(), [], [], []
    spec = ClusterSpec("true", tmp_path / "data", election_ms_min=2_000, election_ms_max=3_000)
    with LocalCluster.launch(spec) as cluster, ThreadPoolExecutor() as pool:

        def change(verb, node):
            began_ms = now_ms()
            cluster.act(verb, node, **({"for_ms": 600_000} if verb == "net-isolate" else {}))
            done_ms = now_ms()
            assert wait_until(lambda: writes and writes[-1][0] > done_ms, WAIT_S)
            changes.append((began_ms, now_ms()))

        cluster.wait_ready(WAIT_S)
        helpers = (
            pool.submit(write_until, stop, cluster, writes),
            pool.submit(watch_until, stop, cluster, late),
        )
        try:
            for begin, end in rng.sample(FAULTS * sized(1, 5), sized(3, 15)):
                change(begin, node := f"n{rng.randint(1, 3)}")
                starve(cluster, rng, writes)
                cluster.frame()
                change(end, node)
                cluster.wait_ready(WAIT_S)
            assert wait_until(lambda: late or starve(cluster, rng, writes), 5 * WAIT_S)
            calm_ms = now_ms() + 3 * FRESH_MS  # so that some frames are far from all changes
            until(lambda: writes[-1][1], partial(lt, calm_ms))
        finally:
            stop.set()
        for helper in helpers:
            helper.result()
        ended_ms = now_ms()
    with closing(Recording.open(spec.data_dir)) as recording:
        frames = list(recording.frames(0, ended_ms))

    leads = [
        (x.leader(), x.node(x.leader()).figure("term")) if x.leader() else None for x in frames
    ]
    states = [(marks(x), x.late(), x.lacks_quorum()) for x in frames]
    assert any(check_against_writes(frame, writes, changes) for frame in frames)
    for place, frame in enumerate(frames):
        is_serving = check_against_writes(frame, writes, changes)
        if place and states[place] == states[place - 1]:
            continue
        is_out = check_pages(frames[max(0, place - 10) : place + 1])
        has_same_leader = (set(leads[:place]) & set(leads[place + 1 :])) - {None}
        assert not (is_out and is_serving and has_same_leader), status_table(frame)
