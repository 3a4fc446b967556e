"""Data that pages show beside the frames."""

from __future__ import annotations

from typing import Any

from cluster.emulator.status.write_time import WriteTime
from dashboard.presenter.pages.node import NodeFiles, ThreadTime
from dashboard.presenter.pages.wal import FrameSight, WalSight
from dashboard.presenter.screen import Beside

TIME = WriteTime(
    queue_ms=1_250, fsync_ms=4.3, network_ms=0.21, cpu_ms=0.93, batch_wait_ms=0, latency_ms=1_255,
    bottleneck="fsync", samples=90, at_client=True,
)  # fmt: skip
DOSSIER = NodeFiles(
    2, (ThreadTime("raftdeck-n2", 12_340), ThreadTime("wal", 900)),
    (("wal/00000003.wal", 64 << 20),), ("n2: elected in term 7",), "data/n2",
)  # fmt: skip


def frame_sight(number: int, **changes) -> FrameSight:
    values: dict[str, Any] = {
        "position": (3 << 32) + 4_000_000 + number * 1024, "size": 1024, "kind": "BATCH", "group": 0,
        "term": 7, "index": 100 + number * 8, "count": 8, "sequence": number,
        "durable_pos": (3 << 32) + 4_000_000 + (number // 2) * 2048, "content": bytes(range(256)),
    } | changes  # fmt: skip
    return FrameSight(**values)


def wal_sight(**changes) -> WalSight:
    frames = tuple(frame_sight(number) for number in range(90))
    values: dict[str, Any] = {
        "node": 2, "directory": "data/n2/wal", "segment": "00000003.wal", "frames": frames,
        "end": frames[-1].position + 1024, "tail": "zeros, prepared for the next frames",
        "frames_total": 90,
    } | changes  # fmt: skip
    return WalSight(**values)


BESIDE = Beside(node_files=DOSSIER, sight=wal_sight())
