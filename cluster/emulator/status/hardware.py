"""Emulated hardware in words, for `status`, the dashboard, `load` and reports."""

import re
from dataclasses import asdict
from itertools import combinations, pairwise
from math import inf
from typing import Any, Final, cast

from cluster.common.names import NUMBERED, NodeNames
from cluster.common.text.plurals import counted
from cluster.emulator.status.device_watch import FULL, disk_rate, reaches_rate
from cluster.emulator.status.emulation import DeviceLoad, Emulation
from cluster.emulator.status.figures import Figures, figures_of, rate_text
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.limits import DeviceName, capacity, exceeds
from cluster.emulator.status.regions import dangers, outlook
from node.hardware.machines import Hardware
from node.hardware.notation import texts_of, with_rate_units
from wal.common.quantities import MS

HOSTS_FIGURES: Final = "this computer cannot keep up, so it limits the results"
_BUSY: Final = 0.4
"""If three devices take turns, the busiest has at least a third of the time."""
_LABELS: Final = {"nic": "NIC", "round_trips": "round trips", "client_region": "clients in"}


def described(settings: object, names: NodeNames = NUMBERED) -> str:
    """Return "disk 2MB/s,5ms, NIC 1MB/s" for anything with the five texts; empty without hardware."""
    texts = texts_of(settings)
    texts |= {name: with_rate_units(texts[name]) for name in ("disk", "nic") if texts[name]}
    line = ", ".join(f"{_LABELS.get(name, name)} {text}" for name, text in texts.items() if text)
    return re.sub(rf"(?<=[ ;]){NUMBERED(names.zero)}=", "n0=", line)


def with_changes(texts: list[str]) -> str:
    """Join results of `described`. A later one has only what differs, unless a setting has gone."""
    told = texts[:1]
    for old, new in pairwise(text.split(", ") for text in texts):
        has_less = {x.partition(" ")[0] for x in old} - {x.partition(" ")[0] for x in new}
        told.append(
            f"only {', '.join(new)}" if has_less else ", ".join(x for x in new if x not in old)
        )
    return "; then ".join(told)


def distances(hardware: Hardware) -> dict[tuple[str, str], str]:
    """Return the round trip of each pair of regions, as in "86 ms"."""
    return {x: f"{hardware.round_trip_ns(*x) / MS:g} ms" for x in combinations(hardware.regions, 2)}


def limit_phrases(frame: ClusterFrame, measured: Figures | None = None) -> list[str]:
    """Name what limits the writes, and then what the hardware allows. A narrow screen drops the last phrases.

    A formula's result is left out if it contradicts `measured`, which defaults to the frame's own metrics.
    """
    if (found := frame.emulation) is None:
        return []
    phrases = [_cause(frame, found)]
    now = measured or figures_of(frame)
    least_ms = found.least_write_ms if frame.knobs and frame.knobs.is_durable else None
    client_ms = now.p50_ms if now.at_client else None
    if least_ms and not _is_busy(found) and not exceeds(least_ms, client_ms or least_ms):
        phrases.append(f"a write needs at least {least_ms:.4g} ms")
    if (most := found.allowed_bytes_per_s) and not exceeds(now.user_bytes_per_s, most):
        phrases.append(f"this hardware allows {rate_text(most)}")
    return phrases


def _is_busy(found: Emulation) -> bool:
    """Tell whether rates matter more than distances. If devices take turns on one batch, none gets full."""
    return found.busiest is not None and found.busiest.moving >= _BUSY


def _cause(frame: ClusterFrame, found: Emulation) -> str:
    if found.host_problem:
        return f"{HOSTS_FIGURES}: {found.host_problem}"
    if found.full is not None:
        return f"{_name(frame, found.full)} is saturated: {_work(frame, found.full, found.copies or 1)}"
    knobs = frame.knobs
    load = frame.load if knobs and knobs.load else None
    if reaches_rate(frame):
        return "the load's rate is the limit"
    busiest = found.busiest
    if busiest and busiest.busy >= FULL and busiest.syncing > busiest.moving:
        return f"{_name(frame, busiest)} syncs without a pause"
    if frame.machine and frame.machine.warning:
        return frame.machine.warning
    if busiest and busiest.busy >= _BUSY:
        return f"{_name(frame, busiest)} is the busiest device: {100 * busiest.busy:.0f} %"
    if load and load.is_overloaded:
        return "the writes arrive faster than they are answered"
    if load and load.writes_per_s:
        return f"latency is the limit, with {counted(load.writers, 'writer')}"
    return (
        "no writes" if figures_of(frame).writes_per_s == 0 else "no saturated device delays writes"
    )


def _name(frame: ClusterFrame, use: DeviceLoad) -> str:
    return f"{frame.names(use.node)}'s {'disk' if use.device == 'disk' else 'NIC'}"


def _work(frame: ClusterFrame, use: DeviceLoad, copies: int) -> str:
    """Say what fills a device."""
    if use.device != "disk":
        most = capacity(frame.hardware, use.node, cast("DeviceName", use.device))
        each = rate_text(most * use.busy / copies)
        return f"{copies} copies of {each}" if copies > 1 else f"{each} {use.device}"
    disk = frame.hardware.disk(use.node)
    if disk.iops and use.bytes_per_s < FULL * use.moving * (disk.bytes_per_s or inf):
        return f"{disk.iops:,} operations/s"
    return rate_text(disk_rate(frame, use))


def hardware_lines(frame: ClusterFrame, group: int) -> list[str]:
    """Return the lines of `status`."""
    hardware = frame.hardware
    lines = [f"emulated hardware: {described(frame.knobs, frame.names)}"]
    if hardware.placed:  # the counts of the setting no longer tell
        places = hardware.by_region(x.node for x in frame.nodes).items()
        lines.append(f"nodes now: {', '.join(f'{len(own)} in {x}' for x, own in places)}")
    if trips := [f"{a}:{b} {time}" for (a, b), time in distances(hardware).items()]:
        who = "other clients" if frame.load and frame.load.regions else "clients"
        clients = "" if "clients in" in lines[0] else f"; {who} in {hardware.client_region}"
        lines.append(f"round trips: {', '.join(trips)}{clients}")
    if found := dangers(frame, group):
        lines.append(outlook(found))
    if phrases := limit_phrases(frame):
        lines.append(f"limit: {'; '.join(phrases)}")
    return lines


def hardware_document(frame: ClusterFrame, group: int) -> dict[str, Any]:
    """Return the same for `status --json`."""
    hardware = frame.hardware
    found = dangers(frame, group)
    nodes = [x.node for x in frame.nodes]
    return {
        "nodes": [
            {
                "node": x,
                "region": hardware.region(x) or None,
                "disk": asdict(hardware.disk(x)),
                "nic": asdict(hardware.card(x)),
            }
            for x in nodes
        ],
        "regions": [
            {
                "name": name,
                "nodes": own,
                "may_fail": not found[name] if found else None,
                "reason": f"{found[name]} {name}" if found.get(name) else "",
                "round_trips_ms": {
                    x: hardware.round_trip_ns(name, x) / MS for x in hardware.regions
                },
            }
            for name, own in hardware.by_region(nodes).items()
        ],
        "client_region": hardware.client_region or None,
        "limit": "; ".join(limit_phrases(frame)),
    }
