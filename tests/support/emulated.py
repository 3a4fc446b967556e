"""Frames of a cluster on emulated hardware, as the observer makes them."""

from dataclasses import replace

from cluster.emulator.status.device_watch import DeviceWatch
from cluster.emulator.status.knobs import Knobs, LoadFigures
from cluster.emulator.status.significance import MachineLoad
from node.hardware.use import HardwareUse
from tests.support.frames import frame_of, node_frame
from wal.common.devices import DeviceUse


def emulated(seconds=({},) * 5, *, nodes=5, dead=(), busy_disk=3, time=None, **knobs):
    """Return a frame for each second on a saturated host. `sent` is the use of n1's card, and `disk` of `busy_disk`."""
    watch, frames = DeviceWatch(), []
    knobs = Knobs(**{"load": True, "disk": "10MB/s,2ms", "nic": "2MB/s"} | knobs)
    for at, second in enumerate(seconds, 1):
        sent, disk, syncing, late_ms = (
            sum(x.get(name, 0) for x in seconds[:at])
            for name in ("sent", "disk", "syncing", "late_ms")
        )
        parts = []
        for node in range(1, nodes + 1):
            part = node_frame(
                node, "killed" if node in dead else "running", "leader" if node == 1 else "follower"
            )
            use = HardwareUse(
                DeviceUse(
                    at * second.get("disk_bytes", 1),
                    int(disk * 1e9) * (node == busy_disk),
                    at,
                    0,
                    late_ms * 10**6,
                    int(syncing * 1e9) * (node == busy_disk),
                ),
                DeviceUse(at, int(sent * 1e9) * (node == 1)),
            )
            snapshot = part.snapshot and replace(part.snapshot, uptime_ns=at * 10**9, hardware=use)
            if "fsync_ms" in second:
                wal = replace(snapshot.wal, fsync_p50_ns=second["fsync_ms"] * 10**6)
                snapshot = replace(snapshot, wal=wal)
            if "wal_bytes" in second:
                part = replace(part, rates=replace(part.rates, wal_bytes_per_s=second["wal_bytes"]))
            parts.append(replace(part, snapshot=snapshot))
        load = LoadFigures(
            writes_per_s=450,
            bytes_per_s=460_000,
            p50_ms=second.get("p50_ms", 4),
            p99_ms=200,
            writers=64,
        )
        frame = replace(frame_of(*parts), knobs=knobs, load=load, machine=MachineLoad(1, 0.5))
        frames.append(watch.marked(replace(frame, write_time=time), at))
    return frames
