"""The replicated map on each node: keys, watchers, leases, and the write amplification of the engine."""

from __future__ import annotations

from cluster.view.frames import ClusterFrame, NodeFrame
from cluster.view.signs import UNKNOWN
from dashboard.presenter.text import Row, Span, box, decimal, fit, scaled, scaled_bytes
from dashboard.presenter.view import Picture, Size, View, nodes_shown
from node.status.metrics import MapSnapshot

_ROW = " {:<4} {:>9} {:>6} {:>10} {:>7} {:>8} {:>6} {:>6} {:>6} {:>6}"
_TITLES = ("node", "keys", "size", "revision", "history", "watchers", "leases", "in", "out", "WA")
_HISTORY = "history  revisions that can be read or watched"
_LEGEND = (
    "in       bytes that the engine got since its start: keys, history, sessions",
    "out      bytes that it gave to the kernel for them",
    "WA       write amplification: out / in. Small batches make it large",
)


def map_summary(frame: ClusterFrame) -> str:
    """Return one line for the main page; empty if no node tells."""
    maps = [found for part in frame.nodes if (found := _map_of(part))]
    if not maps:
        return ""
    leader = frame.leader()
    own = (leader and _map_of(frame.node(leader))) or maps[0]
    watchers = sum(one.watchers for one in maps)
    text = f"[d] keys {scaled(own.keys, 7)} · watchers {watchers:,} · leases {own.leases:,}"
    return f"{text} · {own.engine} writes {_amplification(own)}" if own.user_bytes else text


def map_page(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the table in a box of exactly `size`."""
    parts = nodes_shown(picture.frame, view, size.height - 3) if picture.frame else ()
    lines: list[Span] = [(_ROW.format(*_TITLES), "dim")]
    engine = UNKNOWN
    for part in parts:
        cells = [UNKNOWN] * (len(_TITLES) - 1)
        if own := _map_of(part):
            engine = own.engine
            cells[:6] = (
                scaled(own.keys, 10),
                scaled_bytes(own.item_bytes),
                scaled(own.revision, 10),
                scaled(own.revision - max(0, own.oldest - 1), 7),
                scaled(own.watchers, 8),
                scaled(own.leases, 6),
            )
            if own.user_bytes:
                cells[6:] = (
                    scaled_bytes(own.user_bytes),
                    scaled_bytes(own.written_bytes),
                    _amplification(own),
                )
        lines.append((_ROW.format(f"n{part.node}", *cells), "text" if own else "dim"))
    legend = (
        ("This engine writes nothing. Try: raftdeck up --engine lmdb",)
        if engine == "memory"
        else _LEGEND
    )
    lines += [(f" {text}", "dim") for text in ("", _HISTORY, *legend)]
    rows = [fit([line], size.width - 2) for line in lines]
    return box([("KEYS", "title"), (f"  engine {engine}", "dim")], rows, *size)


def _map_of(part: NodeFrame) -> MapSnapshot | None:
    return part.snapshot.map if part.fresh and part.snapshot and part.snapshot.map.engine else None


def _amplification(own: MapSnapshot) -> str:
    return f"{decimal(own.written_bytes / own.user_bytes)}x" if own.written_bytes else UNKNOWN
