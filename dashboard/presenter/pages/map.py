"""The page of keys: the first keys of the selected node's map, and the metrics of each node's copy.

The map is the replicated key-value store, of which each node has a copy. Frames have no keys, so they are read from
the running node, as a `Listing`.
"""

from typing import Final, NamedTuple

from cluster.common.text.plain import escaped, printable
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.symbols import UNKNOWN, standings
from dashboard.presenter.parts.cells import amplification
from dashboard.presenter.parts.panels import Column, advice, byte_size, paragraph, table
from dashboard.presenter.text import Row, Span, box, count, duration, scaled
from dashboard.presenter.view import Picture, Scrolled, Size, View, nodes_shown
from node.status.metrics import MapSnapshot

HEX_BYTES: Final = 16
RECENT_MS: Final = 2_500
"""An older listing shows its age. A paused screen shows only one from this close before the cursor."""
FRAME_MS: Final = 200
"""A listing can be this much newer than the newest frame."""


class ListedKey(NamedTuple):
    """The first bytes of a key and of its value. `revision` is that of the last change."""

    key: bytes
    value: bytes
    value_bytes: int
    revision: int
    lease: int = 0


class Listing(NamedTuple):
    """The first keys with a prefix that a node had applied at `unix_ms`, or the `problem` of the read."""

    node: int = 0
    prefix: str = ""
    keys: tuple[ListedKey, ...] = ()
    has_more: bool = False
    problem: str = ""
    unix_ms: int = 0


def map_page(
    picture: Picture, view: View, size: Size, listing: Listing | None = None
) -> tuple[Row, ...]:
    """Return the page in exactly `size`: the box of keys above the box of each node's copy.

    `listing` is None if this dashboard may not read keys.
    """
    frame = picture.frame
    inner_width = size.inner_width
    if frame is None:
        return box([("Keys", "title")], [], *size)
    if frame.kind.lacks("keys"):
        words = "Your program keeps its own data. This page lists the keys of raftdeck's nodes:"
        return box([("Keys", "title")], advice(words, inner_width, "demo"), *size)
    # Two borders and the column titles take 3 rows. The copies get at most 2/5 of the page.
    copies_height = min(len(frame.nodes) + 3, size.height * 2 // 5)
    copies = _copies(frame, view, Size(size.width, copies_height)) if copies_height > 3 else ()
    keys_size = Size(size.width, size.height - len(copies))
    title: list[Span] = [(f"Keys on {frame.names(view.selected)}", "title")]
    if view.prefix:
        title.append((f" / {view.prefix}", "warn"))
    if (explanation := _why_none(picture, frame, view, listing, inner_width)) or listing is None:
        return (*box(title, explanation, *keys_size), *copies)
    if listing.has_more:
        title.append((f"  the first {len(listing.keys):,}", "dim"))
    if (age_ms := picture.now_ms - listing.unix_ms) > RECENT_MS:
        title.append((f"  read {duration(age_ms)} ago", "warn"))
    rows = _warning(frame, view, inner_width)
    key_rows = max(1, keys_size.inner_height - 1 - len(rows))
    first = max(0, min(view.scroll, len(listing.keys) - key_rows))
    if listing.keys:
        rows += _keys(listing.keys[first : first + key_rows], inner_width)
    elif view.prefix:
        rows += advice("No key begins with this prefix; esc removes it.", inner_width)
    else:
        command = f"kv put colour blue -c {frame.name}"
        rows += advice(
            "This copy has no keys. Write one in another terminal:", inner_width, command
        )
    return Scrolled(
        (*box(title, rows, *keys_size, "/ prefix"), *copies), len(listing.keys) - key_rows
    )


def _why_none(
    picture: Picture, frame: ClusterFrame, view: View, listing: Listing | None, width: int
) -> list[Row]:
    """Return rows that explain why no keys can be shown; no rows if `listing` can be shown."""
    name = frame.names(view.selected)
    selection = (view.selected, view.prefix)
    matches_selection = listing is not None and (listing.node, listing.prefix) == selection
    is_recent = listing is not None and -FRAME_MS <= picture.now_ms - listing.unix_ms <= RECENT_MS
    if view.mode == "replay":
        words = "A recording has only the metrics below. A running cluster shows its keys:"
        return advice(words, width, "demo")
    # A paused screen shows a past moment, so it can use only a listing from about that moment.
    if view.mode == "held" and not (matches_selection and is_recent):
        return advice("Keys are read only in the present; G returns to it.", width)
    if listing is None:
        words = "This view may not read keys and values. A terminal on the cluster's machine can:"
        return advice(words, width, f"dash {frame.name}")
    if not any(node_frame.fresh for node_frame in frame.nodes if node_frame.node == view.selected):
        return advice(f"{name} does not answer; ↑↓ selects another node's copy.", width)
    if not matches_selection:
        return paragraph("reading …", width)
    if listing.problem:
        return paragraph(f"The keys of {name} cannot be read: {listing.problem}", width, "warn")
    return []


def _warning(frame: ClusterFrame, view: View, width: int) -> list[Row]:
    """Warn that the selected node's keys may be outdated, unless it is known to be in a quorum with a leader."""
    present = frame.present(view.group)
    if frame.is_leader_unknown(view.group) or view.selected in frame.late(view.group):
        why = "A status is late"
    elif frame.leader(view.group) is None or frame.lacks_quorum(view.group):
        why = "No leader has a quorum"
    elif view.selected not in present:
        why = f"{frame.names(view.selected)} is not in the leader's quorum"
    else:
        return []
    return paragraph(f"{why}, so this copy may lack the newest writes.", width, "warn")


def _keys(keys: tuple[ListedKey, ...], width: int) -> list[Row]:
    """Return the table of keys, with their revisions, leases, sizes and values."""
    columns = (
        Column("key", "left", width_max=width // 3),
        Column("revision"),
        Column("lease"),
        Column("size"),
        Column("value", "left"),
    )
    lines: list[list[Span | str]] = [
        [
            (escaped(item.key), "strong"),
            count(item.revision),
            (f"{item.lease:x}", "good") if item.lease else (UNKNOWN, "dim"),
            (byte_size(item.value_bytes), "dim"),
            _value(item),
        ]
        for item in keys
    ]
    return table(columns, lines, width - 1)


def _value(item: ListedKey) -> Span:
    """Return the start of a value. Binary data is shown in hexadecimal."""
    is_cut = item.value_bytes > len(item.value)
    # Bytes that are not UTF-8 become U+FFFD. That character or a NUL marks the value as binary.
    text = item.value.decode(errors="replace")
    text = text.removesuffix("\ufffd") if is_cut else text  # the cut may divide a character
    if "\0" in text or "\ufffd" in text:
        ellipsis = "…" if item.value_bytes > HEX_BYTES else ""
        return f"0x{item.value[:HEX_BYTES].hex()}{ellipsis}", "dim"
    ellipsis = "…" if is_cut else ""
    return printable(text) + ellipsis, "text"


def _copies(frame: ClusterFrame, view: View, size: Size) -> tuple[Row, ...]:
    """Draw the box with the metrics of each node's copy of the map. Only an engine on disk has the columns of writes."""
    shown = nodes_shown(frame, view, size.inner_height - 1)
    roles = standings(frame, view.group)
    maps = filter(None, map(_reported_map, frame.nodes))
    engine = next((snapshot.engine for snapshot in maps), UNKNOWN)
    titles = ["keys", "size", "revision", "watches", "leases"]
    extras = ["write amplification", "revisions kept", "engine received", "engine wrote"]
    if engine == "memory":
        extras = ["revisions kept"]
    columns = [Column("node", "left"), *map(Column, titles)]
    columns += [Column(heading, optional=True) for heading in extras]
    lines: list[list[Span | str]] = []
    for node_frame in shown:
        snapshot = _reported_map(node_frame)
        texts = _figures(snapshot) if snapshot else {}
        # A node that does not answer shows its last metrics dimmed, except its clients' watches.
        figures = {
            title: (text, "text" if node_frame.fresh else "dim")
            for title, text in texts.items()
            if node_frame.fresh or title != "watches"
        }
        role = roles[node_frame.node]
        name = f"{frame.names(node_frame.node):<3} {role.sign}", role.style
        lines.append(
            [name, *(figures.get(column.title, (UNKNOWN, "dim")) for column in columns[1:])]
        )
    chosen = next(
        (index for index, node_frame in enumerate(shown) if node_frame.node == view.selected), None
    )
    title: list[Span] = [("Copies", "title"), (f"  engine {engine}", "dim")]
    if engine not in ("memory", UNKNOWN):
        title.append((", its writes since start", "dim"))
    if frame.groups > 1:
        title.append((", revision of group 0", "dim"))
    note = f"{len(shown)} of {len(frame.nodes)} · " if len(shown) < len(frame.nodes) else ""
    return box(title, table(columns, lines, size.inner_width, chosen), *size, f"{note}↑↓ select")


def _figures(snapshot: MapSnapshot) -> dict[str, str]:
    """Format the metrics of a node's map, by the titles of their columns."""
    return {
        "keys": scaled(snapshot.keys, width=10),
        "size": byte_size(snapshot.item_bytes),
        "revision": scaled(snapshot.revision, width=10),
        "watches": count(snapshot.watchers),
        "leases": count(snapshot.leases),
        "write amplification": amplification(snapshot) if snapshot.user_bytes else UNKNOWN,
        # `oldest` is the oldest revision that can still be read.
        "revisions kept": count(snapshot.revision - max(0, snapshot.oldest - 1)),
        "engine received": byte_size(snapshot.user_bytes),
        "engine wrote": byte_size(snapshot.written_bytes),
    }


def _reported_map(node_frame: NodeFrame) -> MapSnapshot | None:
    """Return what a node last reported about its map; None if it has no map."""
    return (
        node_frame.reported.map if node_frame.reported and node_frame.reported.map.engine else None
    )
