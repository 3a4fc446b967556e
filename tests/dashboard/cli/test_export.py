"""`raftdeck export --cast`: what a terminal shows at the film's end is the dashboard's screen."""

import json
import re
from functools import partial
from xml.etree import ElementTree

import pytest
from click.testing import CliRunner

from cluster.common.exits import CommandError
from cluster.emulator.recording.reader import Recording
from cluster.emulator.recording.schema import RECORDING_DIRECTORY, RunHeader
from cluster.emulator.recording.writer import Recorder
from dashboard.cli.common.running import State
from dashboard.cli.learn.export import export
from dashboard.presenter.view import Size
from dashboard.screen.film import Film
from tests.dashboard.scenes import START_MS, frames_of
from tests.support.waiting import until

FRAMES = frames_of("frozen", 5)
TOKEN = re.compile(
    r"\x1b\[(?P<row>\d+);(?P<column>\d+)H|(?P<erase>\x1b\[2K)|(?P<clear>\x1b\[2J)"
    r"|(?P<style>\x1b\[[0-9;]*m)|(?P<cursor>\x1b\[\?25[hl])|(?P<text>[^\x1b]+)"
)


class Grid:
    """A terminal that knows what a film may use, and refuses everything else."""

    def __init__(self, width: int, height: int) -> None:
        self.width = width
        self.rows = [[" "] * width for _ in range(height)]
        self.at = (0, 0)
        self.cursor = True

    def take(self, text: str) -> None:
        place = 0
        while place < len(text):
            found = TOKEN.match(text, place)
            assert found, f"not understood: {text[place : place + 20]!r}"
            place = found.end()
            if found["row"]:
                self.at = (int(found["row"]) - 1, int(found["column"]) - 1)
            elif found["erase"]:
                self.rows[self.at[0]] = [" "] * self.width
            elif found["clear"]:
                self.rows = [[" "] * self.width for _ in self.rows]
            elif found["cursor"]:
                self.cursor = found["cursor"].endswith("h")
            elif found["text"]:
                row, column = self.at
                assert column + len(found["text"]) <= self.width, "it would wrap"
                assert found["text"].isprintable()
                self.rows[row][column : column + len(found["text"])] = found["text"]
                self.at = (row, column + len(found["text"]))

    @property
    def text(self) -> str:
        return "\n".join("".join(row).rstrip() for row in self.rows)


@pytest.fixture(scope="module")
def data_dir(tmp_path_factory):
    place = tmp_path_factory.mktemp("data")
    header = RunHeader("0" * 32, "demo", 1, 99, START_MS)
    recorder = Recorder(place / RECORDING_DIRECTORY, header, 16 << 20)
    told = 0
    for frame in FRAMES:
        new = [event for event in frame.events if event.sequence > told]
        until(partial(recorder.record, frame.encode(), new))
        told = frame.events[-1].sequence
    recorder.close()
    return place


def played(data_dir, path, *options, hz=5.0):
    arguments = [str(data_dir), "--cast", str(path), "--hz", str(hz), *options]
    done = CliRunner().invoke(export, arguments, obj=State(), catch_exceptions=False)
    assert done.exit_code == 0, done.output
    head, *lines = [json.loads(line) for line in path.read_text().splitlines()]
    grid = Grid(head["width"], head["height"])
    for _, code, text in lines:
        if code == "o":
            grid.take(text)
    return head, lines, grid


def as_shown(data_dir, size, hz=5.0, **look):
    """The same screen, made without a film."""
    film, picture = Film(size, mode="replay", **look), ""
    with Recording.open(data_dir) as recording:
        for frame in recording.thinned(round(1000 / hz)):
            picture = film(frame)
    return picture


LARGE = [pytest.param(size, marks=pytest.mark.long(3)) for size in (Size(120, 36), Size(200, 60))]


@pytest.mark.long(3, core=["size0"])
@pytest.mark.parametrize("size", [Size(80, 24), *LARGE])
def test_the_last_frame_on_a_terminal_is_the_dashboard(data_dir, tmp_path, size):
    head, lines, grid = played(
        data_dir, tmp_path / "a", "--size", f"{size[0]}x{size[1]}", "-i", "2"
    )
    assert (head["version"], head["idle_time_limit"]) == (2, 2.0)
    assert grid.text.rstrip() == as_shown(data_dir, size)
    assert "FROZEN" in grid.text
    assert "▲ LEADER" in grid.text
    assert grid.cursor, "the terminal is given back"
    times = [moment for moment, _, _ in lines]
    assert times == sorted(times)
    assert times[-1] == (FRAMES[-1].unix_ms - START_MS) / 1000
    chapters = [text for _, code, text in lines if code == "m"]
    assert chapters == [event.text for event in FRAMES[-1].events]


@pytest.mark.parametrize(
    ("options", "look"),
    [
        (("--mono",), {}),
        (("--light",), {"theme": "light"}),
        (("--ascii",), {"ascii_only": True}),
    ],
)
@pytest.mark.long(10)
def test_a_film_looks_as_it_is_asked_to(data_dir, tmp_path, options, look):
    _, lines, grid = played(data_dir, tmp_path / "a", *options)
    whole = "".join(text for _, code, text in lines if code == "o")
    assert grid.text.rstrip() == as_shown(data_dir, Size(120, 36), **look | {"theme": ""})
    assert ("\x1b[1;38;2" in whole) == ("--mono" not in options)
    assert grid.text.isascii() == ("--ascii" in options)


@pytest.mark.long(3)
def test_plain_means_tables_and_fewer_pictures_are_a_smaller_film(data_dir, tmp_path):
    _, _, grid = played(data_dir, tmp_path / "a", "--plain")
    assert "─ EVENTS" not in grid.text, "the table, not the dashboard"
    assert "n3" in grid.text
    played(data_dir, tmp_path / "many", hz=10)
    _, lines, _ = played(data_dir, tmp_path / "few", hz=0.5)
    assert (tmp_path / "few").stat().st_size < (tmp_path / "many").stat().st_size / 2
    shown = {moment for moment, code, _ in lines if code == "o"}
    assert {5.2, 5.3, 7.4, 9.0, 14.0} <= shown, "each event and the end are shown all the same"


def picture_at(data_dir, path, *options):
    """Return the words of an SVG picture, as they stand in it."""
    arguments = [str(data_dir), "--svg", str(path), *options]
    done = CliRunner().invoke(export, arguments, obj=State(), catch_exceptions=False)
    assert done.exit_code == 0, done.output
    root = ElementTree.fromstring(path.read_text(encoding="utf-8"))
    return " ".join(" ".join(root.itertext()).replace("\xa0", " ").split())


def test_a_picture_keeps_its_columns_in_a_viewer_that_ignores_text_lengths(data_dir, tmp_path):
    picture_at(data_dir, tmp_path / "a.svg")
    text = (tmp_path / "a.svg").read_text(encoding="utf-8")
    root = ElementTree.fromstring(text)
    assert root.get("{http://www.w3.org/XML/1998/namespace}space") == "preserve"
    piece = next(each for each in root.iter() if "FROZEN" in (each.text or ""))
    font_px = float(text.partition("font-size: ")[2].partition("px")[0])
    advance_px = font_px * 1233 / 2048  # of DejaVu Sans Mono and Menlo
    assert float(piece.get("textLength")) / len(piece.text) == pytest.approx(advance_px, abs=0.01)


def test_a_picture_shows_the_dashboard_at_a_moment_and_fetches_nothing(data_dir, tmp_path):
    path = tmp_path / "a.svg"
    end = picture_at(data_dir, path)
    assert "FROZEN" in end
    assert "2:14.000" in end, "the clock of the event list"
    text = path.read_text(encoding="utf-8")
    assert "url(http" not in text
    assert "@font-face" not in text
    assert len(text) < 200_000
    assert "FROZEN" not in picture_at(data_dir, path, "--at", "2:05.3", "--size", "80x24")


def test_a_picture_needs_a_moment_that_can_be_read(data_dir, tmp_path):
    arguments = [str(data_dir), "--svg", str(tmp_path / "a.svg"), "--at", "noon"]
    with pytest.raises(CommandError, match="minutes:seconds"):
        CliRunner().invoke(
            export, arguments, obj=State(), catch_exceptions=False, standalone_mode=False
        )


def screens_of(path):
    """Return the words of each screen in a picture."""
    root = ElementTree.fromstring(path.read_text(encoding="utf-8"))
    named = {each.get("id"): each for each in root.iter()}
    link = "{http://www.w3.org/1999/xlink}href"
    return [
        [" ".join(named[use.get(link)[1:]].itertext()) for use in screen]
        for screen in named["strip"]
    ]


@pytest.mark.long(1, core=True)
def test_an_animated_picture_has_the_screen_of_each_of_its_moments(data_dir, tmp_path):
    film, still = tmp_path / "film.svg", tmp_path / "still.svg"
    picture_at(data_dir, film, "--at", "2:03", "--until", "2:14", "--hz", "0.2")
    wanted = []
    for moment in ("2:03", "2:08", "2:13"):
        picture_at(data_dir, still, "--at", moment, "--until", f"{moment}.5", "--hz", "0.1")
        wanted += screens_of(still)[:1]
    assert screens_of(film) == wanted
    assert wanted[0] != wanted[-1]
    assert "play 15s steps(3" in film.read_text(encoding="utf-8")
    assert "animation" not in still.read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("--svg - --at 2:10 --until 2:05", "must be later than --at"),
        (
            "--svg - --at 9:00 --until 9:05",
            "--at 9:00: the recording begins at .* ends at 2:14.000",
        ),
        ("--svg - --at 9:00", "ends at 2:14.000"),
        ("--jsonl - --at 0:30", "begins at 2:00.000"),
        ("--scenario - --until 9:00", "--until 9:00: the recording begins"),
        ("--cast - --at -5", "write minutes:seconds"),
        ("--svg a.PNG", "does not write .png files; name it a.svg"),
        ("--cast a.svg", "name it a.cast, or use --svg"),
        ("--svg - --until noon", "--until 'noon'"),
        ("--svg - --until 2:14 --hz 30", "at most 100 screens"),
    ],
)
def test_a_wrong_time_or_file_name_is_refused(data_dir, options, error, monkeypatch):
    monkeypatch.setattr("dashboard.cli.learn.export.SCREENS_MAX", 100)
    arguments = [str(data_dir), *options.split()]
    with pytest.raises(CommandError, match=error):
        CliRunner().invoke(
            export, arguments, obj=State(), catch_exceptions=False, standalone_mode=False
        )


def test_a_film_has_only_the_time_between_at_and_until(data_dir, tmp_path):
    options = "--at", "2:06", "--until", "2:08", "--size", "80x24"
    head, lines, _ = played(data_dir, tmp_path / "a.cast", *options, hz=1)
    assert (head["timestamp"], lines[-1][0]) == ((START_MS + 6_000) // 1000, 2.0)
    inside = [x.text for x in FRAMES[-1].events if 6_000 <= x.unix_ms - START_MS <= 8_000]
    assert [text for _, code, text in lines if code == "m"] == inside != []


def test_json_lines_have_only_the_time_between_at_and_until(data_dir, tmp_path):
    path = tmp_path / "a.jsonl"
    arguments = [str(data_dir), "--jsonl", str(path), "--at", "2:06", "--until", "2:08"]
    CliRunner().invoke(export, arguments, obj=State(), catch_exceptions=False)
    found = [json.loads(line) for line in path.read_text().splitlines()]
    times = [one.get("frame", one)["unix_ms"] - START_MS for one in found]
    assert (times[0], times[-1]) == (6_000, 8_000)
    assert {one["type"] for one in found} == {"frame", "event"}
