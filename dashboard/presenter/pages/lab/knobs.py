"""The panel of knobs, made from `cluster.emulator.knobs.table`, and what a click on it means.

A knob is a setting of the running cluster. A control is a knob, or the button that cuts the power.
A knob's `part` is its category, such as "load" or "timers". The palette is the dashboard's command prompt.
"""

from typing import Final

from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.knobs.table import KNOBS, READ_KNOBS, Knob
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import Knobs
from cluster.emulator.status.symbols import UNKNOWN
from dashboard.presenter.text import Row, Span, box, clip, fit, highlighted, rule
from dashboard.presenter.view import Size, View

POWER: Final = "power"
"""The panel's one button, which cuts the power of all nodes."""
_OF_RAFT: Final = (*READ_KNOBS, "client_batching", "load_regions", "kept_bytes")
"""They stand beside the timers, so that a small screen shows all knobs of writes without scrolling."""
_TITLED_FROM: Final = 16
"""A lower panel leaves out the titles of its sections. So does one that can then show all knobs."""


def _is_only_in_palette(name: str, knobs: Knobs) -> bool:
    """Tell whether the panel hides a knob, so that only the command palette offers it.

    A page of 36 rows has no room for two of the knobs, so each appears only while it differs from its default.
    """
    if name == "client_batching":
        return not knobs.client_batching
    return name == "commit_delay_ms" and knobs.commit_delay_ms == Knobs().commit_delay_ms


def _sections(frame: ClusterFrame | None) -> dict[str, list[str]]:
    """Return the names of the controls by section title, in the panel's order, without knobs that have no effect now."""
    knobs = frame.knobs if frame and frame.knobs else Knobs()
    # Live knobs change without a restart. The others have the last section.
    live = [knob for knob in KNOBS.values() if not (knob.needs_restart or knob.lacks_effect(knobs))]
    live = [knob for knob in live if not _is_only_in_palette(knob.name, knobs)]

    def names(part: str) -> list[str]:
        """Return the live knobs of one category, except those that `_OF_RAFT` moves to the section "cluster"."""
        return [knob.name for knob in live if knob.part == part and knob.name not in _OF_RAFT]

    has_records = frame is None or not KNOBS["load_type"].refusal(frame.kind)
    records = names("records") if has_records else []
    return {
        # The first knob of records is the load type (keys or records), so it belongs with the load.
        "": names("load") + records[:1],
        "distributed log": records[1:],
        "emulated": hardware_controls(frame) if frame and frame.emulation else [],
        "log": names("log"),
        "cluster": [
            *names("members"),
            POWER,
            *(names("pace") if knobs.slow else ()),
            *(names("leader") if knobs.regions or knobs.leader_region else ()),
            *(knob.name for knob in live if knob.name in _OF_RAFT),
            *names("timers"),
        ],
        "with a restart": [knob.name for knob in KNOBS.values() if knob.needs_restart],
    }


def hardware_controls(frame: ClusterFrame) -> list[str]:
    """Return the names of the knobs for emulated hardware that have an effect with the present settings."""
    knobs = frame.knobs or Knobs()
    return [
        knob.name
        for knob in KNOBS.values()
        if knob.part == "hardware" and not knob.lacks_effect(knobs)
    ]


def controls(frame: ClusterFrame | None) -> tuple[str, ...]:
    """Return what the cursor can select, from the top."""
    return tuple(name for names in _sections(frame).values() for name in names)


def selected(frame: ClusterFrame | None, view: View) -> str:
    """Return the control under the cursor. If that control is now hidden, return the last knob of the first section."""
    return view.lab.control if view.lab.control in controls(frame) else _sections(frame)[""][-1]


def _lines(frame: ClusterFrame | None) -> tuple[str, ...]:
    """Return the panel's lines: section titles and control names. A leading space tells a title from a name."""
    lines: list[str] = []
    for title, names in _sections(frame).items():
        if names:
            lines += [f" {title}", *names]
    return tuple(lines[1:])  # the first section has no title


def height_of(frame: ClusterFrame | None) -> int:
    """Return the height of a panel that need not scroll."""
    return len(_lines(frame)) + 2


_LABEL_CELLS: Final = max(len(knob.label) for knob in KNOBS.values())
_ARROW_CELLS: Final = 3
_VALUE_X: Final = 2 + _LABEL_CELLS + _ARROW_CELLS
WIDTH_MIN: Final = _VALUE_X + len("unlimited") + _ARROW_CELLS + 1


def knob_rows(frame: ClusterFrame, view: View, size: Size) -> tuple[Row, ...]:
    """Return the panel in a box of exactly `size`."""
    lines = _visible(frame, view, size)
    inner_width = size.inner_width
    rows = list[Row]()
    all_controls = controls(frame)
    chosen = selected(frame, view)
    for name in lines:
        if name not in all_controls:  # the title of a section
            rows.append(((" ", "text"), *rule([(name.strip(), "dim")], inner_width - 2)))
            continue
        is_chosen = name == chosen
        spans = (
            _button(frame, view, size.width)
            if name == POWER
            else _knob(KNOBS[name], frame, view, size.width)
        )
        row = fit([("▸" if is_chosen else " ", "cursor"), *spans], inner_width)
        rows.append(highlighted(row, when=is_chosen))
    scrolled_out = len({*all_controls} - {*lines})
    return box(
        [("Knobs", "title")],
        rows,
        *size,
        f"{scrolled_out} more" if scrolled_out > 0 else "↑↓ select",
    )


def control_at(
    view: View, size: Size, x: int, y: int, frame: ClusterFrame | None = None
) -> tuple[str, int | None] | None:
    """Return the control at a click position (`x`, `y`) in the panel, and what was clicked; None if there is no control.

    The second value is -1 or 1 for the left or right arrow, 0 for the value or the button, and None for the label.
    """
    lines = _visible(frame, view, size)
    if x >= size.width or not 1 <= y <= len(lines):
        return None
    name = lines[y - 1]  # row 0 is the border
    if name not in controls(frame):  # the title of a section
        return None
    if name == POWER:
        return name, 0
    if x < _VALUE_X - _ARROW_CELLS:
        return name, None
    if x < _VALUE_X:
        return name, -1
    is_on_right_arrow = x >= size.width - 1 - _ARROW_CELLS
    return name, 1 if is_on_right_arrow else 0


def takes_load(frame: ClusterFrame) -> bool:
    """Tell whether the screen may suggest a load. Among real servers, the load is known to work only with etcd and Kafka."""
    return not KNOBS["load"].refusal(frame.kind) and frame.server in ("", "etcd", "kafka")


def power_refusal(kind: NodeKind) -> str:
    """Say why the button does not work with this kind of node; empty if it does."""
    return KNOBS["power_loss"].refusal(kind)


def explanation(frame: ClusterFrame, name: str) -> Span:
    """Say what a control does, or why it does not work with these nodes."""
    if name == POWER:
        if why := power_refusal(frame.kind):
            return f"power cut: {why}", "warn"
        return "Cut the power of all nodes, and count the acknowledged writes that are lost.", "dim"
    knob = KNOBS[name]
    why = knob.refusal(frame.kind)
    if knob.kind == "TEXT" and frame.knobs and not why:  # the panel clips a long value
        return f"{knob.show(knob.of(frame.knobs))} · {knob.help}", "dim"
    return (f"{knob.label}: {why}", "warn") if why else (knob.help, "dim")


def _visible(frame: ClusterFrame | None, view: View, size: Size) -> tuple[str, ...]:
    """Return the lines of the panel that fit, scrolled so that the selected control is visible."""
    lines = _lines(frame)
    room = max(0, size.inner_height)
    # Leave out the section titles in a low panel, or if that makes all controls fit.
    if size.height < _TITLED_FROM or len(controls(frame)) <= room < len(lines):
        lines = controls(frame)
    name = selected(frame, view)
    sweep = frame.sweep if frame else None
    if name == lines[0] and sweep and sweep.state == "measuring" and sweep.knob in lines:
        # The cursor is still at the top, as when a lesson or a command began the sweep. Show the swept knob.
        name = sweep.knob
    first = max(0, lines.index(name) + 1 - room)
    return lines[first : first + room]


def _button(frame: ClusterFrame, view: View, width: int) -> list[Span]:
    """Return the row of the button "cut the power", which is dim if it cannot be used."""
    if power_refusal(frame.kind):
        words = "not available".center(width - _VALUE_X + _ARROW_CELLS - 1)
        return [("cut the power".ljust(_LABEL_CELLS) + words, "dim")]
    if view.readonly:
        return [("cut the power", "dim")]
    return [("cut the power".ljust(_LABEL_CELLS + 1), "text"), (" c ", "key")]  # with its shortcut


def _predates_timers(frame: ClusterFrame) -> bool:
    """Tell whether the frame is from an old recording that lacks the configured timers."""
    return any(
        node_frame.snapshot and not node_frame.snapshot.election_timeout_set_ns
        for node_frame in frame.nodes
    )


def _knob(knob: Knob, frame: ClusterFrame, view: View, width: int) -> list[Span]:
    """Return a knob's row: "writers   ←  64  →". A requested value is shown until it takes effect."""
    label = knob.label.ljust(_LABEL_CELLS)
    value_width = width - _VALUE_X - _ARROW_CELLS - 1
    is_unknown = knob.part == "timers" and view.mode != "live" and _predates_timers(frame)
    # Without a value to turn, the row is dim and has no arrows.
    if frame.knobs is None or knob.refusal(frame.kind) or is_unknown:
        words = "not available" if frame.knobs and knob.refusal(frame.kind) else UNKNOWN
        return [(label + words.center(value_width + 2 * _ARROW_CELLS), "dim")]
    requested = dict(view.lab.wanted) if view.mode == "live" else {}
    value = requested.get(knob.name, knob.of(frame.knobs))
    # "cut" is the colour of a dangerous value, and "stale" that of one that is not in force yet.
    style = "cut" if knob.warning(value) else "strong"
    if knob.name in requested:
        style = "stale"

    def arrow(sign: str, step: int) -> Span:
        """Return the arrow for one direction, which is faint if the knob can go no further."""
        is_at_limit = knob.turned(value, step) == value
        return "   " if view.readonly else sign, "frame" if is_at_limit else "key2"

    less = arrow(" ← ", -1)
    more = arrow(" → ", 1)
    return [
        (label, "text"),
        less,
        (clip(knob.show(value), value_width).center(value_width), style),
        more,
    ]
