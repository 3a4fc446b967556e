"""What happened, as lines of text (`cluster.emulator.status.narrator`), and the verbs that show recordings."""

import json
from dataclasses import replace

import pytest
from click.testing import CliRunner

from cluster.common.files.paths import SPEC_FILE, FileLock, Holder, default_data_dir
from cluster.emulator.recording.export import documents
from cluster.emulator.recording.reader import list_recordings
from cluster.emulator.recording.schema import RunHeader
from cluster.emulator.recording.writer import Recorder
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.events import Event
from cluster.emulator.status.narrator import clock_ms, clock_text, marks, narrate, words
from dashboard.cli.common.running import State
from dashboard.cli.main import raftdeck
from tests.cluster.emulator.recording.failover import BEGIN, failover


@pytest.fixture
def story():
    return failover(with_candidate=True)


def test_a_mark_stands_in_its_nodes_column(make_frame, make_node):
    frame = make_frame(
        make_node(1, role="leader"), make_node(2), make_node(3, role="candidate"),
        make_node(4, role="pre_candidate"), make_node(5, "frozen"), make_node(6, "crashed"),
        replace(make_node(7), snapshot=None), make_node(8, age_ms=9_000),
    )  # fmt: skip
    assert marks(frame) == "^ o v , = x r ?"


def test_a_line_for_each_event_and_for_each_change_without_one(story):
    assert [line for _, line in narrate(story[0])] == [
        "  0:00.000  change      ^ o o  t3   c20",
        "  0:00.250  killed      x o o  t3   c20          n1 killed (signal SIGKILL) · by you → exit -9",
        "  0:00.300  change      x v o  t4   c20",
        "  0:00.390  leader      x ^ o  t4   c20          n2 elected leader → 121 ms leaderless",
    ]


def test_an_election_stands_beside_the_first_frame_that_shows_it(story):
    """The line said that n2 leads, beside marks in which it was a candidate still."""
    frames, events = story
    early = replace(frames[3], unix_ms=BEGIN + 395, events=events)
    assert list(narrate([*frames[:4], early, *frames[4:]])) == list(narrate(frames))
    never = replace(early, unix_ms=BEGIN + 2_300)
    assert list(narrate([*frames[:4], never]))[-1][1].split()[1] == "leader"
    assert list(narrate([*frames[:4], early]))[-1][1].split()[1] == "leader", "the frames end"


def test_control_characters_of_a_mark_do_not_reach_the_terminal():
    assert words(Event(1, 0, "system", "mark", None, "\x1b[2Jwiped")) == "?[2Jwiped"


def test_time_is_counted_from_the_first_event_and_old_events_have_no_state(story):
    frames, _ = story
    began = Event(1, BEGIN - 60_700, "user", "started", 1, "n1 started")
    dead = Event(2, BEGIN + 255, "user", "killed", 1, "n1 killed")
    frames = [replace(frame, events=(began,)) for frame in frames[:2]] + [
        replace(frames[2], events=(began, dead))
    ]
    lines = [line for _, line in narrate(frames)]
    assert lines[0] == "  0:00.000  started     –  n1 started · by you"
    assert [line.split()[:2] for line in lines[1:]] == [
        ["1:00.700", "change"], ["1:00.955", "killed"],
    ]  # fmt: skip
    assert list(narrate([])) == []


def test_the_election_of_a_node_that_has_left_since_is_told(story):
    frame = story[0][0]
    led = Event(1, frame.unix_ms, "system", "leader", 58, "n58 elected leader")
    [(_, line)] = narrate([replace(frame, events=(led,))])
    assert line.endswith("n58 elected leader")


def test_a_lost_quorum_is_named(make_frame, make_node):
    dead = make_frame(make_node(1, "killed"), make_node(2, "killed"), make_node(3, leader=0))
    [(_, line)] = narrate([dead])
    assert line.endswith("NO QUORUM")


def test_a_moment_is_read_as_it_is_written():
    assert clock_text(BEGIN + 65_500, BEGIN) == "1:05.500"
    assert [clock_ms(text) for text in ("1:05.5", "65.5", "soon")] == [65_500, 65_500, None]


def test_documents_are_in_the_order_of_time(story):
    found = list(documents(*story))
    assert [d["type"] for d in found] == ["frame"] * 2 + ["event"] + ["frame"] * 2 + [
        "event", "frame", "frame", "frame",
    ]  # fmt: skip
    assert found[0]["frame"]["schema"] == "raftdeck.frame/1"
    assert json.loads(json.dumps(found[2]))["effect"] == "exit -9"


# --- the verbs ------------------------------------------------------------------------


@pytest.fixture
def recorded(home, story):
    """A cluster named deck in the default place, with two recorded lives."""
    frames, _ = story
    data = default_data_dir("deck")
    data.mkdir(parents=True)
    spec = ClusterSpec(name="deck", data_dir=data)
    (data / SPEC_FILE).write_text(spec.to_json())
    for life in (1, 2):
        header = RunHeader(spec.cluster_id, "deck", 1, 9, BEGIN + life)
        recorder = Recorder(data / "recording", header, 1 << 20)
        told = 0
        for frame in frames[: 3 * life]:
            recorder.record(frame.encode(), frame.events[told:])
            told = len(frame.events)
        recorder.close()
    return data


def run(*arguments):
    return CliRunner().invoke(raftdeck, [str(a) for a in arguments], obj=State())


def test_replay_prints_the_lines_of_a_run_by_name_by_number_and_by_directory(recorded, story):
    lines = [line for _, line in narrate(story[0])]
    assert run("replay", "deck").stdout.splitlines() == lines
    assert run("replay", recorded, "--speed", 1e6).stdout.splitlines() == lines
    assert run("replay", recorded / "recording" / "recording.db").stdout.splitlines() == lines
    assert run("replay", "deck@1").stdout.splitlines() == lines[:2]
    document = json.loads(run("replay", "deck@2", "--json").stdout)
    assert (document["schema"], document["run"]) == ("raftdeck.replay/1", 2)
    assert document["lines"] == lines


def test_export_writes_lines_for_programs_and_a_film(recorded, tmp_path, story):
    assert run("export", "deck", "--jsonl", tmp_path / "a").exit_code == 0
    kinds = [json.loads(line)["type"] for line in (tmp_path / "a").read_text().splitlines()]
    assert kinds.count("frame") == 6
    assert kinds.count("event") == 2
    assert run("export", "deck", "--cast", tmp_path / "b", "--size", "80x24").exit_code == 0
    assert json.loads((tmp_path / "b").read_text().splitlines()[0])["width"] == 80


def test_the_run_that_is_being_written_is_not_pruned(recorded):
    lock = FileLock(recorded / "LOCK")
    assert lock.acquire(Holder(1, "deck", "0" * 32, "", str(recorded)))
    for place in ("deck", recorded, recorded / "recording"):
        run("runs", "prune", place, "--keep", 0)
        assert [run.header.started_unix_ms for run in list_recordings(recorded)] == [BEGIN + 2]
    file = recorded / "recording" / "recording.db"
    assert "give a cluster" in str(run("runs", "prune", file, "--keep", 0).exception)
    lock.release()


def test_runs_are_listed_shown_and_pruned(recorded):
    listed = json.loads(run("runs", "ls", "--json").stdout)["runs"]
    assert [each["run"] for each in listed] == ["deck@1", "deck@2"]
    assert "deck@2" in run("runs", "ls", "deck").stdout
    shown = json.loads(run("runs", "show", "deck", "--json").stdout)
    assert (shown["frames"], shown["events"]) == (6, {"killed": 1, "leader": 1})
    assert "6 frames" in run("runs", "show", "deck").stdout
    assert json.loads(run("runs", "prune", "deck", "--json").stdout)["removed"] == 1
    assert "removed 1 of 1" in run("runs", "prune", "deck", "--keep", 0).stdout
    assert json.loads(run("runs", "ls", "--json").stdout)["runs"] == []


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("replay", "nothing"), "no recording of 'nothing'"),
        (("replay", "deck@7"), "no run 7; there are 2"),
        (("replay", "./nowhere"), "no such file"),
        (("runs", "prune", "nothing.db"), "no such file"),
        (("runs", "prune", "deck@2"), "cannot remove a single run"),
        (("export", "deck"), "give one of --svg FILE, --cast FILE and --jsonl"),
        (("export", "deck", "--cast", "-", "--size", "big"), "write it as 120x36"),
        (
            ("export", "deck", "--cast", "-", "--size", "0x9999"),
            "columns and rows must be from 1 to 1,000",
        ),
    ],
)
def test_a_wrong_run_or_option_says_what_is_right(recorded, arguments, words):
    result = run(*arguments)
    assert words in str(result.exception)
