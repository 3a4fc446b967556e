"""Data that pages show beside the frames."""

from typing import Any

from cluster.emulator.status.write_time import WriteTime
from cluster.operate.wal_entries import Decoded, Fate
from dashboard.presenter.pages.node import NodeFiles, ThreadTime
from dashboard.presenter.pages.wal import FrameSight, Tail, WalSight
from dashboard.presenter.screen import PageInputs
from node.kv import commands
from node.kv.actions import action_of
from node.status.metrics import WalSnapshot
from wal import Kind, RecordHeader
from wal.tools.survey import Sight

TIME = WriteTime(
    queue_ms=1_250, fsync_ms=4.3, network_ms=0.21, cpu_ms=0.93, batch_wait_ms=0, latency_ms=1_255,
    bottleneck="fsync", samples=90, at_client=True,
)  # fmt: skip
DOSSIER = NodeFiles(
    2, (ThreadTime("raftdeck-n2", 12_340), ThreadTime("wal", 900)),
    (("wal/00000003.wal", 64 << 20),), ("n2: elected in term 7",), "data/n2",
)  # fmt: skip


def frame_sight(number: int, position: int = 0, value: bytes = b"blue") -> FrameSight:
    position = position or (3 << 32) + 4_000_000 + number * 1024
    header = RecordHeader(Kind.BATCH, 0, 8, 7, 100 + number * 8, payload_len=928)
    put = action_of(commands.encode(commands.put(b"colour", value), 1, 1, 1))
    actions = [(header.base_index + place, put) for place in range(2)]
    sight = Sight(position, header, number, None, False)
    return FrameSight(Decoded(sight, actions, Fate.COMMITTED, 1 + number // 2), bytes(range(256)))


def reported(durable: int, unsynced: int = 0, **changes) -> WalSnapshot:
    return WalSnapshot(head_position=durable + unsynced, durable_position=durable, **changes)


def wal_sight(**changes) -> WalSight:
    frames = tuple(frame_sight(number) for number in range(90))
    values: dict[str, Any] = {
        "node": 2, "segment": "00000003.wal", "frames": frames,
        "end": frames[-1].decoded.sight.position + 1024, "tail": Tail("zeros, prepared for the next frames"),
        "frames_total": 90, "reported": reported(frames[-2].decoded.sight.position, 2048),
    } | changes  # fmt: skip
    return WalSight(**values)


BESIDE = PageInputs(node_files=DOSSIER, sight=wal_sight())
