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
    """Describe the emulated hardware of `Knobs` or a `ClusterSpec`, as in "disk 2MB/s,5ms, NIC 1MB/s"; empty if none."""
    texts = texts_of(settings)
    texts |= {name: with_rate_units(texts[name]) for name in ("disk", "nic") if texts[name]}
    line = ", ".join(f"{_LABELS.get(name, name)} {text}" for name, text in texts.items() if text)
    # The settings name nodes by number. Rename the one that a user's program calls n0.
    return re.sub(rf"(?<=[ ;]){NUMBERED(names.zero)}=", "n0=", line)


def with_changes(texts: list[str]) -> str:
    """Join successive results of `described` into one history: "disk 2MB/s, NIC 1MB/s; then disk 5MB/s".

    Each later step shows only the settings that changed. If a setting has gone, it shows "only" and all that remain.
    """
    phrases = texts[:1]
    for old, new in pairwise(text.split(", ") for text in texts):
        old_names = {setting.partition(" ")[0] for setting in old}
        new_names = {setting.partition(" ")[0] for setting in new}
        if old_names - new_names:
            phrases.append(f"only {', '.join(new)}")
        else:
            phrases.append(", ".join(setting for setting in new if setting not in old))
    return "; then ".join(phrases)


def distances(hardware: Hardware) -> dict[tuple[str, str], str]:
    """Return the round trip of each pair of regions, as in "86 ms"."""
    return {
        pair: f"{hardware.round_trip_ns(*pair) / MS:g} ms"
        for pair in combinations(hardware.regions, 2)
    }


def limit_phrases(frame: ClusterFrame, measured: Figures | None = None) -> list[str]:
    """Return phrases on what limits the writes, and then on the latency and throughput that the hardware allows.

    The most important comes first, because a narrow screen drops the last ones. A predicted value is left out if it
    contradicts `measured`, which defaults to the frame's own metrics.
    """
    if (emulation := frame.emulation) is None:
        return []
    phrases = [_limit_text(frame, emulation)]
    figures = measured or figures_of(frame)
    # The predicted latency includes a sync and the trip from the client, so it applies only to durable writes,
    # and only a latency measured at the client can contradict it.
    least_ms = emulation.least_write_ms if frame.knobs and frame.knobs.is_durable else None
    client_ms = figures.p50_ms if figures.at_client else None
    if least_ms and not _is_busy(emulation) and not exceeds(least_ms, client_ms or least_ms):
        phrases.append(f"a write needs at least {least_ms:.4g} ms")
    if (allowed_rate := emulation.allowed_bytes_per_s) and not exceeds(
        figures.user_bytes_per_s, allowed_rate
    ):
        phrases.append(f"this hardware allows {rate_text(allowed_rate)}")
    return phrases


def _is_busy(emulation: Emulation) -> bool:
    """Tell whether a device is so busy that its rate, and not distance, limits the writes.

    It need not be saturated: if a batch passes several devices in turn, each is idle while the others work.
    """
    return emulation.busiest is not None and emulation.busiest.moving >= _BUSY


def _limit_text(frame: ClusterFrame, emulation: Emulation) -> str:
    """Say what limits the writes now: the host, a device, the load's own rate, or latency. The first match wins."""
    if emulation.host_problem:
        return f"{HOSTS_FIGURES}: {emulation.host_problem}"
    if emulation.full is not None:
        return f"{_device_name(frame, emulation.full)} is saturated: {_saturation_text(frame, emulation.full, emulation.copies or 1)}"
    knobs = frame.knobs
    load = frame.load if knobs and knobs.load else None
    if reaches_rate(frame):
        return "the load's rate is the limit"
    busiest = emulation.busiest
    if busiest and busiest.busy >= FULL and busiest.syncing > busiest.moving:
        return f"{_device_name(frame, busiest)} syncs without a pause"
    if frame.machine and frame.machine.warning:
        return frame.machine.warning
    if busiest and busiest.busy >= _BUSY:
        return f"{_device_name(frame, busiest)} is the busiest device: {100 * busiest.busy:.0f} %"
    if load and load.is_overloaded:
        return "the writes arrive faster than they are answered"
    if load and load.writes_per_s:
        return f"latency is the limit, with {counted(load.writers, 'writer')}"
    return (
        "no writes" if figures_of(frame).writes_per_s == 0 else "no saturated device delays writes"
    )


def _device_name(frame: ClusterFrame, use: DeviceLoad) -> str:
    return f"{frame.names(use.node)}'s {'disk' if use.device == 'disk' else 'NIC'}"


def _saturation_text(frame: ClusterFrame, use: DeviceLoad, copies: int) -> str:
    """Say what saturates a device: its bytes per second, or a disk's operations per second.

    `copies` is how often each write passes a NIC.
    """
    if use.device != "disk":
        rate_max = capacity(frame.hardware, use.node, cast("DeviceName", use.device))
        copy_rate = rate_text(rate_max * use.busy / copies)
        return f"{copies} copies of {copy_rate}" if copies > 1 else f"{copy_rate} {use.device}"
    disk = frame.hardware.disk(use.node)
    # The disk moves clearly fewer bytes than its rate allows, so its operations per second are the limit.
    if disk.iops and use.bytes_per_s < FULL * use.moving * (disk.bytes_per_s or inf):
        return f"{disk.iops:,} operations/s"
    return rate_text(disk_rate(frame, use))


def hardware_lines(frame: ClusterFrame, group: int) -> list[str]:
    """Return the lines of `status` about emulated devices, regions and the present limit."""
    hardware = frame.hardware
    lines = [f"emulated hardware: {described(frame.knobs, frame.names)}"]
    # Nodes that were placed by name make the counts per region in the setting `regions` misleading.
    if hardware.placed:
        places = hardware.by_region(node_frame.node for node_frame in frame.nodes).items()
        lines.append(
            f"nodes now: {', '.join(f'{len(nodes)} in {region}' for region, nodes in places)}"
        )
    if trips := [
        f"{region}:{other} {trip}" for (region, other), trip in distances(hardware).items()
    ]:
        # Name the clients' region unless the first line does. A load with its own regions is not in that region.
        who = "other clients" if frame.load and frame.load.regions else "clients"
        clients = "" if "clients in" in lines[0] else f"; {who} in {hardware.client_region}"
        lines.append(f"round trips: {', '.join(trips)}{clients}")
    # Say which regions may fail without stopping the cluster.
    if by_region := dangers(frame, group):
        lines.append(outlook(by_region))
    if phrases := limit_phrases(frame):
        lines.append(f"limit: {'; '.join(phrases)}")
    return lines


def hardware_document(frame: ClusterFrame, group: int) -> dict[str, Any]:
    """Return the nodes' devices, the regions and the present limit, for `status --json`."""
    hardware = frame.hardware
    # By region, what would break without it, as in "the quorum needs"; "" if nothing. Empty if that is unknown.
    needed_by = dangers(frame, group)
    nodes = [node_frame.node for node_frame in frame.nodes]
    return {
        "nodes": [
            {
                "node": node,
                "region": hardware.region(node) or None,
                "disk": asdict(hardware.disk(node)),
                "nic": asdict(hardware.card(node)),
            }
            for node in nodes
        ],
        "regions": [
            {
                "name": name,
                "nodes": members,
                "may_fail": not needed_by[name] if needed_by else None,
                "reason": f"{needed_by[name]} {name}" if needed_by.get(name) else "",
                "round_trips_ms": {
                    region: hardware.round_trip_ns(name, region) / MS for region in hardware.regions
                },
            }
            for name, members in hardware.by_region(nodes).items()
        ],
        "client_region": hardware.client_region or None,
        "limit": "; ".join(limit_phrases(frame)),
    }
