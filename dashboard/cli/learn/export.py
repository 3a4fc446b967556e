"""`raftdeck export`: a recording as JSON lines, as a terminal animation, as a picture, or as a scenario.

A frame is the recorded status of the cluster at one moment. A `Film` draws frames as screens of the dashboard.
The clock of the event list is the time that `raftdeck replay` prints; `--at` and `--until` use it.
"""

import json
import shlex
from collections.abc import Iterable
from inspect import cleandoc
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.files.output_files import check_output, open_output, write_output
from cluster.common.files.output_kinds import EXPORT
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import ascii_option, group_option
from dashboard.cli.common.output import note
from dashboard.cli.common.recorded import RUN_HELP, open_recording, run_argument

if TYPE_CHECKING:
    from cluster.emulator.recording.reader import Recording
    from cluster.emulator.status.frames import ClusterFrame
    from dashboard.presenter.text import Row
    from dashboard.presenter.view import Mode
    from dashboard.screen.film import Film

SIDE_MAX: Final = 1_000
"""Cells of a film: a larger number is a typing error."""
PAST_MS: Final = 120_000
"""The past that charts show: at most 120 s."""
STARTING_MS: Final = 5_000
"""The first frame may follow the first event by this time, and stands for it. A longer gap means deleted frames."""
SCREENS_MAX: Final = 600
"""Screens of an animated picture, at 5 to 10 kB each: a browser needs seconds to open more."""
FORMATS: Final = {".svg": "svg", ".cast": "cast", ".jsonl": "jsonl", ".toml": "scenario"}
"""The option for each suffix of a file name."""
OTHER_SUFFIXES: Final = frozenset({
    ".png", ".jpg", ".jpeg", ".gif", ".webp", ".pdf", ".mp4", ".webm", ".html", ".md", ".csv", ".yaml", ".yml",
    ".docx", ".pptx", ".gz", ".zip",
})  # fmt: skip
"""Formats that `export` does not write. Any further suffix, such as that of `mktemp`, promises no format."""


class _TimeRange(NamedTuple):
    """What `--at` and `--until` choose, in unix ms. None: the option is not given."""

    zero_ms: int
    """Where the clock of the event list begins."""
    span: tuple[int, int]
    """The first and the last frame of the whole recording."""
    at_ms: int | None
    until_ms: int | None

    def has(self, unix_ms: int) -> bool:
        """Tell whether a time lies between `--at` and `--until`."""
        return (self.at_ms or 0) <= unix_ms <= (self.until_ms or unix_ms)


@verb(
    "export",
    example="raftdeck export deck --cast film.cast\n"
    "raftdeck export deck@1 --cast - --size 100x30 --idle-time-limit 2 > film.cast\n"
    "raftdeck export deck --svg failover.svg --at 0:20 --until 0:35 --hz 2\n"
    "raftdeck export deck --cast failover.cast --at 0:20 --until 0:35\n"
    "raftdeck export deck --scenario lecture.toml\n"
    "raftdeck export deck --jsonl frames.jsonl",
)
@run_argument
@click.option(
    "--scenario",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Write the faults and knobs as steps for `raftdeck test`.",
)
@click.option(
    "--jsonl",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Write states and events as JSON lines.",
)
@click.option(
    "--cast",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Write a terminal animation (asciicast v2).",
)
@click.option(
    "--size",
    default="120x36",
    metavar="WxH",
    help="Columns and rows of the animation or picture. [120x36]",
)
@click.option(
    "--hz",
    type=click.FloatRange(0.1, 30),
    default=5.0,
    metavar="N",
    help="Frames per second of the animation. [5]",
)
@click.option(
    "-i",
    "--idle-time-limit",
    "idle_s",
    type=click.FloatRange(0),
    default=0.0,
    metavar="S",
    help="Players shorten longer pauses to S seconds; 0: never. [0]",
)
@click.option("--svg", type=click.Path(path_type=Path), metavar="FILE", help="Write a picture.")
@click.option(
    "--at",
    metavar="M:SS",
    help="Begin at this moment of the event list. [the start; for a still picture, the end]",
)
@click.option("--until", metavar="M:SS", help="End at this moment. With it, a picture is animated.")
@click.option("--plain", is_flag=True, help="Animate status tables instead of the dashboard.")
@click.option("--light", is_flag=True, help="Use the light theme.")
@click.option("--mono", is_flag=True, help="Use no colours. The animation is a third as large.")
@ascii_option
@group_option
def export(**options: Any) -> None:
    """Write a recording for other programs: a picture, a terminal animation, JSON lines or a scenario. `-` is stdout.

    A terminal animation shows the dashboard, with a chapter for each event. It has 64 MiB at most.

    {run_help}
    """
    targets = {
        name: options[name]
        for name in ("jsonl", "cast", "svg", "scenario")
        if options[name] is not None
    }
    if len(targets) != 1:
        raise CommandError(
            Exit.USAGE, "give one of --svg FILE, --cast FILE and --jsonl FILE, or --scenario FILE"
        )
    [(kind, path)] = targets.items()
    _check_suffix(kind, path)
    check_output(path, EXPORT, _input_files(options["run"]) if path.is_file() else ())
    if kind == "scenario":
        _write_scenario(path, options)
        return
    if kind == "jsonl":
        _write_frames(path, options)
        return
    theme = "light" if options["light"] else "dark"
    if options["mono"]:
        theme = ""
    film = _film(theme, options)
    if kind == "svg":
        _write_picture(path, _screens(film, options), theme or "mono", options["hz"])
    else:
        _write_film(path, film, options)


def _check_suffix(kind: str, path: Path) -> None:
    """Refuse a file name whose suffix promises another format than `kind`."""
    suffix = path.suffix.lower()
    if suffix in FORMATS and FORMATS[suffix] != kind:
        advice = f"use --{FORMATS[suffix]}"
    elif suffix in OTHER_SUFFIXES:
        advice = "convert it afterwards"
    else:
        return
    fitting_suffix = next(known for known, option in FORMATS.items() if option == kind)
    raise CommandError(
        Exit.USAGE,
        f"--{kind} {path}: this option does not write {suffix} files;"
        f" name it {path.with_suffix(fitting_suffix)}, or {advice}",
    )


def _film(theme: str, options: dict[str, Any]) -> Film:
    """Return the renderer that draws recorded frames as dashboard screens. An empty theme has no colours."""
    from dashboard.presenter.view import Size
    from dashboard.screen.film import Film

    size = Size(*_parse_size(options["size"]))
    group = options["group"]
    ascii_only = options["ascii_only"]
    is_loop = options["svg"] is not None and options["until"] is not None
    # An animated SVG plays in a loop, so its screens must not look like a paused replay.
    mode: Mode = "live" if is_loop else "replay"
    return Film(size, theme=theme, group=group, ascii_only=ascii_only, mode=mode)


def _write_frames(path: Path, options: dict[str, Any]) -> None:
    """Write the chosen frames and events as JSON lines."""
    from cluster.emulator.recording.export import documents

    with open_recording(options["run"]) as recording:
        chosen = _time_range(recording, options)
        frames = recording.frames(chosen.at_ms or 0, chosen.until_ms or chosen.span[1])
        exported = documents(
            frames, (event for event in recording.events() if chosen.has(event.unix_ms))
        )
        _write(path, (json.dumps(document, ensure_ascii=False) for document in exported))


def _write_scenario(path: Path, options: dict[str, Any]) -> None:
    """Write the recorded faults and knob changes as a scenario for `raftdeck test`."""
    from cluster.testing.chaos.scenario.files import as_short_toml
    from cluster.testing.chaos.scenario.recorded import recorded_scenario

    with open_recording(options["run"]) as recording:
        chosen = _time_range(recording, options)
        scenario = recorded_scenario(recording, chosen.at_ms or chosen.zero_ms, chosen.until_ms)
    if scenario.changes:
        note(scenario.changes)
    _write(path, as_short_toml(scenario).splitlines())


def _write_film(path: Path, film: Film, options: dict[str, Any]) -> None:
    """Write the chosen frames as a terminal animation (asciicast)."""
    from cluster.emulator.recording import cast

    draw = cast.plain_picture if options["plain"] else film
    width, height = _parse_size(options["size"])
    with open_recording(options["run"]) as recording:
        shape = cast.Film(width, height, recording.header.name, options["idle_s"])
        chosen = _time_range(recording, options)
        first = _advance_to(film, recording, chosen.span, chosen.at_ms or chosen.span[0])
        frames = recording.thinned(round(1000 / options["hz"]), first.unix_ms, chosen.until_ms)
        events = (event for event in recording.events() if chosen.has(event.unix_ms))
        _write(path, cast.cast(frames, events, shape, draw))


def _screens(film: Film, options: dict[str, Any]) -> list[tuple[Row, ...]]:
    """Return the screen at `--at`, or those from there to `--until`."""
    with open_recording(options["run"]) as recording:
        _, span, at_ms, until_ms = _time_range(recording, options)
        if until_ms is None:
            moments = [at_ms or span[1]]
        else:
            moments = _moments(max(span[0], at_ms or 0), max(span[0], until_ms), options)
        screens: list[tuple[Row, ...]] = []
        seen_ms = -1
        for moment in moments:
            frame = _advance_to(film, recording, span, moment, seen_ms)
            # If no newer frame was recorded by this moment, repeat the last screen.
            screens.append(screens[-1] if frame.unix_ms == seen_ms else film.rows(frame))
            seen_ms = frame.unix_ms
    return screens


def _advance_to(
    film: Film, recording: Recording, span: tuple[int, int], moment_ms: int, seen_ms: int = -1
) -> ClusterFrame:
    """Advance the film to a moment, and return the frame of that moment.

    The film is fed the earlier frames that its charts show. It already has those up to `seen_ms`; -1 means none.
    `span` holds the times of the recording's first and last frame.
    """
    target = recording.frame_at(max(span[0], moment_ms)) or recording.frame_from(span[0])
    if target is None:
        raise CommandError(Exit.UNFIT, f"{recording.path}: its first frames are damaged")
    if seen_ms < 0:  # a new film also needs the first frame, where its clock begins
        for frame in recording.frames(span[0], min(span[0], target.unix_ms - 1)):
            film.pass_by(frame)
    history_start_ms = max(span[0], seen_ms, target.unix_ms - PAST_MS) + 1
    for frame in recording.frames(history_start_ms, target.unix_ms - 1):
        film.pass_by(frame)
    return target


def _time_range(recording: Recording, options: dict[str, Any]) -> _TimeRange:
    """Read `--at` and `--until`, and refuse a moment that the recording does not have."""
    from cluster.emulator.status.narrator import clock_text

    at_ms = _parse_moment("at", options)
    until_ms = _parse_moment("until", options)
    run = options["run"]
    if until_ms is not None and until_ms <= (at_ms or 0):
        raise CommandError(
            Exit.USAGE, "--until must be later than --at; it is a moment, not a duration"
        )
    if (span := recording.span()) is None:
        raise CommandError(Exit.UNKNOWN, f"{run}: nothing is recorded yet")
    times = [*span, *(event.unix_ms for event in recording.events())]
    zero_ms = min(times)
    end_ms = max(times)
    # Events may precede the first frame. After a long gap, frames were deleted, and that time cannot be shown.
    first_ms = zero_ms if span[0] - zero_ms <= STARTING_MS else span[0]
    for name, moment_ms in (("at", at_ms), ("until", until_ms)):
        if moment_ms is not None and not first_ms <= zero_ms + moment_ms <= end_ms:
            raise CommandError(
                Exit.USAGE,
                f"--{name} {options[name]}: the recording begins at {clock_text(first_ms, zero_ms)} and"
                f" ends at {clock_text(end_ms, zero_ms)}; choose a moment from: raftdeck replay {shlex.quote(run)}",
            )
    return _TimeRange(
        zero_ms=zero_ms,
        span=span,
        at_ms=None if at_ms is None else zero_ms + at_ms,
        until_ms=None if until_ms is None else zero_ms + until_ms,
    )


def _parse_moment(name: str, options: dict[str, Any]) -> int | None:
    """Read `--at` or `--until` as milliseconds on the clock of the event list; None if it is not given."""
    from cluster.emulator.status.narrator import clock_ms

    text = options[name]
    moment_ms = None if text is None else clock_ms(text)
    if text is not None and (moment_ms is None or "-" in text):
        raise CommandError(
            Exit.USAGE, f"--{name} {text!r}: write minutes:seconds, as 1:05.5, or 65s"
        )
    return moment_ms


def _moments(first_ms: int, last_ms: int, options: dict[str, Any]) -> list[int]:
    """Return the time of each screen of an animated picture, at the rate `--hz`."""
    moments = range(first_ms, last_ms + 1, round(1000 / options["hz"]))
    if len(moments) > SCREENS_MAX:
        raise CommandError(
            Exit.USAGE,
            f"a picture has at most {SCREENS_MAX} screens, and this one would have {len(moments):,};"
            " choose a shorter time or a lower --hz, or use --cast",
        )
    return list(moments)


def _write_picture(path: Path, screens: list[tuple[Row, ...]], theme: str, hz: float) -> None:
    """Write screens as an SVG picture, which is animated if there are several."""
    from dashboard.screen.svg import animation_of

    text = animation_of(screens, theme, "raftdeck", hz=hz)
    write_output(path, EXPORT, f"{text}\n" if str(path) == "-" else text, tell=note)
    if str(path) != "-":
        note(f"{len(text.encode()) / 1000:.0f} kB: {path}")


def _parse_size(text: str) -> tuple[int, int]:
    """Read the size of a terminal, as 120x36."""
    width, _, height = text.partition("x")
    if not (width.isdigit() and height.isdigit()):
        raise CommandError(Exit.USAGE, f"--size {text!r}: write it as 120x36")
    size = int(width), int(height)
    if not 1 <= min(size) <= max(size) <= SIDE_MAX:
        raise CommandError(
            Exit.USAGE, f"--size {text}: columns and rows must be from 1 to {SIDE_MAX:,}"
        )
    return size


def _write(path: Path, lines: Iterable[str]) -> None:
    """Write lines to the output, and report their number."""
    count = 0
    with open_output(path, EXPORT, tell=note) as file:
        for line in lines:
            file.write(f"{line}\n".encode())
            count += 1
    note(f"{count:,} lines: {path}")


def _input_files(run: str) -> list[Path]:
    """Return the recording's SQLite database and its write-ahead log, which the export must not overwrite."""
    with open_recording(run) as recording:
        return [recording.path, Path(f"{recording.path}-wal")]


export.help = cleandoc(export.help or "").replace("{run_help}", RUN_HELP)
