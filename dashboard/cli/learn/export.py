"""`raftdeck export`: a recording as JSON lines, as a film for a terminal, as a picture, or as a scenario."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterable
from inspect import cleandoc
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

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
    from dashboard.presenter.text import Row
    from dashboard.presenter.view import Mode
    from dashboard.screen.film import Film

SIDE_MAX: Final = 1_000
"""Cells of a film: more is a slip of the finger."""
PAST_MS: Final = 120_000
"""The past that charts show: at most 120 s."""
SCREENS_MAX: Final = 600
"""Screens of an animated picture, at 5 to 10 kB each: a browser needs seconds to open more."""


@verb(
    "export",
    example="raftdeck export deck --cast film.cast\n"
    "raftdeck export deck@1 --cast - --size 100x30 --idle-time-limit 2 > film.cast\n"
    "raftdeck export deck --svg failover.svg --at 0:20 --until 0:35 --hz 2\n"
    "raftdeck export deck --scenario lecture.toml\n"
    "raftdeck export deck --jsonl frames.jsonl",
)
@run_argument
@click.option(
    "--scenario",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Write the faults and knobs as steps for `raftdeck test`. --at and --until choose a part.",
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
    "--hz", type=click.FloatRange(0.1, 30), default=5.0, metavar="N",
    help="Frames per second of the animation. [5]",
)  # fmt: skip
@click.option(
    "-i", "--idle-time-limit", "idle_s", type=click.FloatRange(0), default=0.0, metavar="S",
    help="Players shorten longer pauses to S seconds; 0: never. [0]",
)  # fmt: skip
@click.option("--svg", type=click.Path(path_type=Path), metavar="FILE", help="Write a picture.")
@click.option(
    "--at", metavar="M:SS", help="The moment of the picture, as in the event list. [the end]"
)
@click.option(
    "--until", metavar="M:SS", help="Animate the picture from --at, or the start, to this moment."
)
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
    check_output(path, EXPORT, _inputs(options["run"]) if path.is_file() else ())
    if kind == "scenario":
        _write_scenario(path, options)
        return
    if options["until"] is not None and kind != "svg":
        raise CommandError(Exit.USAGE, f"--until belongs to --svg; --{kind} writes the whole run")
    if kind == "jsonl":
        _write_frames(path, options["run"])
        return
    theme = "" if options["mono"] else "light" if options["light"] else "dark"
    film = _film(theme, options)
    if kind == "svg":
        _write_picture(path, _screens(film, options), theme or "mono", options["hz"])
    else:
        _write_film(path, film, options)


def _film(theme: str, options: dict[str, Any]) -> Film:
    from dashboard.presenter.view import Size
    from dashboard.screen.film import Film

    size = Size(*_size_of(options["size"]))
    group, ascii_only = options["group"], options["ascii_only"]
    mode: Mode = "replay" if options["until"] is None else "live"  # a loop is never paused
    return Film(size, theme=theme, group=group, ascii_only=ascii_only, mode=mode)


def _write_frames(path: Path, run: str) -> None:
    from cluster.emulator.recording.export import documents

    with open_recording(run) as recording:
        found = documents(recording.frames_since(0), recording.events())
        _write(path, (json.dumps(document, ensure_ascii=False) for document in found))


def _write_scenario(path: Path, options: dict[str, Any]) -> None:
    from cluster.testing.chaos.scenario.files import as_short_toml
    from cluster.testing.chaos.scenario.recorded import recorded_scenario

    at_ms, until_ms = _part(options)
    with open_recording(options["run"]) as recording:
        begin_ms, _ = _times(recording, options["run"])
        last_ms = None if until_ms is None else begin_ms + until_ms
        scenario = recorded_scenario(recording, begin_ms + (at_ms or 0), last_ms)
    if scenario.changes:
        note(scenario.changes)
    _write(path, as_short_toml(scenario).splitlines())


def _write_film(path: Path, film: Film, options: dict[str, Any]) -> None:
    from cluster.emulator.recording import cast

    draw = cast.plain_picture if options["plain"] else film
    width, height = _size_of(options["size"])
    with open_recording(options["run"]) as recording:
        shape = cast.Film(width, height, recording.header.name, options["idle_s"])
        frames = recording.thinned(round(1000 / options["hz"]))
        _write(path, cast.cast(frames, recording.events(), shape, draw))


def _screens(film: Film, options: dict[str, Any]) -> list[tuple[Row, ...]]:
    """Return the screen at `--at`, or those from there to `--until`. What was before is in the charts."""
    at_ms, until_ms = _part(options)
    with open_recording(options["run"]) as recording:
        begin_ms, span = _times(recording, options["run"])
        if until_ms is None:
            moments = [span[1] if at_ms is None else max(span[0], begin_ms + at_ms)]
        else:
            first_ms = max(span[0], begin_ms + (at_ms or 0))
            moments = _moments(first_ms, min(span[1], begin_ms + until_ms), options)
        screens, seen_ms = list[tuple["Row", ...]](), -1
        for moment in moments:
            last = recording.frame_at(moment)
            assert last is not None, "the span has a frame at its beginning"
            if last.unix_ms == seen_ms:
                screens.append(screens[-1])
                continue
            past_ms = max(span[0], seen_ms, last.unix_ms - PAST_MS) + 1
            begin = () if screens else recording.frames(span[0], min(span[0], last.unix_ms - 1))
            for frame in (*begin, *recording.frames(past_ms, last.unix_ms - 1)):
                film.pass_by(frame)
            screens.append(film.rows(last))
            seen_ms = last.unix_ms
    return screens


def _part(options: dict[str, Any]) -> tuple[int | None, int | None]:
    """Read `--at` and `--until`."""
    at_ms, until_ms = _clock("at", options), _clock("until", options)
    if until_ms is not None and until_ms <= (at_ms or 0):
        raise CommandError(
            Exit.USAGE, "--until must be later than --at; it is a moment, not a duration"
        )
    return at_ms, until_ms


def _times(recording: Recording, run: str) -> tuple[int, tuple[int, int]]:
    """Return where the clock of the event list begins, and the span of the frames."""
    span = recording.span()
    if span is None:
        raise CommandError(Exit.UNKNOWN, f"{run}: nothing is recorded yet")
    return min([span[0], *(event.unix_ms for event in recording.events()[:1])]), span


def _clock(name: str, options: dict[str, Any]) -> int | None:
    """Read an option as milliseconds on the clock of the event list."""
    from cluster.emulator.status.narrator import clock_ms

    text = options[name]
    found = None if text is None else clock_ms(text)
    if text is not None and found is None:
        raise CommandError(
            Exit.USAGE, f"--{name} {text!r}: write minutes:seconds, as 1:05.5, or 65s"
        )
    return found


def _moments(first_ms: int, last_ms: int, options: dict[str, Any]) -> list[int]:
    hz, run = options["hz"], shlex.quote(options["run"])
    moments = range(first_ms, last_ms + 1, round(1000 / hz))
    if last_ms <= first_ms:
        raise CommandError(
            Exit.USAGE,
            f"nothing is recorded between --at and --until; see: raftdeck runs show {run}",
        )
    if len(moments) > SCREENS_MAX:
        raise CommandError(
            Exit.USAGE,
            f"a picture has at most {SCREENS_MAX} screens, and this one would have {len(moments):,};"
            " choose a shorter time or a lower --hz, or use --cast",
        )
    return list(moments)


def _write_picture(path: Path, screens: list[tuple[Row, ...]], theme: str, hz: float) -> None:
    from dashboard.screen.svg import animation_of

    text = animation_of(screens, theme, "raftdeck", hz=hz)
    write_output(path, EXPORT, f"{text}\n" if str(path) == "-" else text, tell=note)
    if str(path) != "-":
        note(f"{len(text.encode()) / 1000:.0f} kB: {path}")


def _size_of(text: str) -> tuple[int, int]:
    """Read the size of a terminal, as 120x36."""
    width, _, height = text.partition("x")
    if not (width.isdigit() and height.isdigit()):
        raise CommandError(Exit.USAGE, f"--size {text!r}: write it as 120x36")
    found = int(width), int(height)
    if not 1 <= min(found) <= max(found) <= SIDE_MAX:
        raise CommandError(
            Exit.USAGE, f"--size {text}: columns and rows must be from 1 to {SIDE_MAX:,}"
        )
    return found


def _write(path: Path, lines: Iterable[str]) -> None:
    count = 0
    with open_output(path, EXPORT, tell=note) as file:
        for line in lines:
            file.write(f"{line}\n".encode())
            count += 1
    note(f"{count:,} lines: {path}")


def _inputs(run: str) -> list[Path]:
    with open_recording(run) as recording:
        return [recording.path, Path(f"{recording.path}-wal")]


export.help = cleandoc(export.help or "").replace("{run_help}", RUN_HELP)
