"""Changes the hardware of a cluster, for `up`, `tune`, scenarios and the fixture alike.

Five settings describe it, each as a text: disk, nic, regions, round_trips and client_region. These are *the five
texts*. A text consists of *clauses* such as "n3=1MB/s", separated by ";". Each has a value, and a *selector* that says
which nodes it is for; without one, it is for all. A *spec* is the stored description of a cluster.

A preset or a file replaces all five texts, and the other settings come on top. A text that names only single nodes
or regions, such as "n3=1MB/s", leaves the others as they are.
"""

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final

from cluster.common.exits import UsageError
from cluster.common.names import NUMBERED
from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.knobs.placement import pinned, places_of_new, seated, size_of
from cluster.emulator.knobs.presets import locate, texts_in
from cluster.emulator.knobs.timers import refitted, timers_of
from cluster.emulator.spec import ClusterSpec
from node.config import NodeSettings
from node.hardware import notation
from node.hardware.machines import ALL, REGION, Hardware
from node.hardware.notation import NONE, SETTINGS, join_clauses, split_clauses, texts_of

_BY_NODE: Final = ("disk", "nic", "regions")
"""The settings whose clauses can have selectors."""
_NODE: Final = re.compile(r"n([0-9]+)")


def hardware_of(settings: object) -> Hardware:
    """Parse the five texts of the knobs, or of any object that has them as attributes, into `Hardware`."""
    return notation.read_hardware(**texts_of(settings))


def read_setting(name: str, given: object) -> str:
    """Validate a hardware setting or `leader_region`, as far as that needs no cluster, and return its text.

    The text is "" for "none". For the setting `hardware`, it is a preset's name or a file's absolute path. Raises
    `UsageError`.
    """
    if name == "hardware":
        texts_in(given)  # only to validate the preset or file
        return locate(given)
    if not isinstance(given, str):
        raise UsageError(f"{name}: expected a str, got {given!r:.40}")
    text = given.strip()
    if text.lower() in ("", NONE):
        return ""
    try:
        if name == "leader_region":
            return _read_node_or_region(text)
        if name == "client_region":
            return notation.read_name(text)
        if name == "round_trips":
            notation.read_round_trips(text)
        else:
            _check_clauses(name, text)
    except ValueError as error:
        raise UsageError(f"{name}: {error}") from None
    return text


def _read_node_or_region(text: str) -> str:
    """Return "n2" for "2" or "n2", and "eu" for "eu" or "region:eu". Raises `ValueError`."""
    if re.fullmatch("[0-9]{1,9}", text):
        name = NUMBERED(int(text))
    else:
        name = text.removeprefix(REGION).lower()
    return name if _NODE.fullmatch(name) else notation.read_name(name)


def _check_clauses(name: str, text: str) -> None:
    """Raise `ValueError` unless each clause of the setting disk, nic or regions has a valid value."""
    for selector, value in split_clauses(text).items():
        if name == "disk":
            notation.read_disk(value)
        elif name == "nic":
            notation.read_nic(value)
        elif selector == ALL:  # regions: the list for all nodes, such as "us:2,eu:1"
            notation.read_regions(value)
        else:  # regions: the region of one node
            notation.read_name(value)


def with_selected(
    changes: Mapping[str, Any], select: Callable[[str], Iterable[int]]
) -> dict[str, Any]:
    """Return the changes with each selector such as `leader` replaced by the nodes that `select` finds for it now.

    The selectors `all` and `n3` stay. So does `region:eu` for a disk or NIC, so that it also covers later nodes there.
    """
    resolved = dict(changes)
    for name in filter(changes.get, _BY_NODE):
        clauses = {}
        for selector, value in split_clauses(changes[name]).items():
            is_region = re.fullmatch(f"{REGION}[^,]+", selector) and name != "regions"
            # n0 is not an internal name, so `select` must translate it.
            if selector == ALL or is_region or re.fullmatch("n[1-9][0-9]*", selector):
                clauses[selector] = value
            else:
                clauses |= {NUMBERED(node): value for node in select(selector)}
        resolved[name] = ";".join(f"{selector}={value}" for selector, value in clauses.items())
    return resolved


def with_zero_as(given: Mapping[str, Any], node: int) -> dict[str, Any]:
    """Return the settings with the selector n0 replaced by the name of `node`.

    The nodes of a user's program count from n0, but internal numbers start at 1, so n0 has another number there.
    """
    settings = dict(given)
    for name in _BY_NODE:
        if given.get(name):
            settings[name] = re.sub(r"(^|;) *n0 *=", rf"\1n{node}=", given[name])
    return settings


def merged(before: Mapping[str, str], changes: Mapping[str, Any]) -> dict[str, str]:
    """Apply `changes` to the five texts in `before`, and return the validated result. Raises `UsageError`.

    A preset or file in `changes["hardware"]` first replaces all five. Keys that are not about hardware are ignored.
    """
    texts = texts_in(changes["hardware"]) if changes.get("hardware") else dict(before)
    given = {name: read_setting(name, changes[name]) for name in SETTINGS if name in changes}
    try:
        for name in _BY_NODE:
            if given.get(name):  # an empty text clears the setting instead
                given[name] = _overlaid(texts[name], given[name])
        texts = _without_lost_regions(texts, given) | given
        notation.read_hardware(**texts)  # only to check that the texts fit together
    except ValueError as error:
        raise UsageError(str(error)) from None
    return texts


def setting_warnings(settings: object, names: Collection[str] = SETTINGS) -> list[str]:
    """Warn of valid settings among `names` that are probably mistakes.

    These are a disk speed that is written like a size ("20GB"), and a client region that may be misspelt.
    """
    texts = texts_of(settings)
    warnings = []
    disk = texts["disk"]
    client = texts["client_region"]
    if "disk" in names and (rates := notation.with_rate_units(disk)) != disk:
        warnings.append(f"disk {disk} is read as {rates}: it sets the disk's speed, not its size")
    if "client_region" in names and client:
        regions = _region_names(texts["regions"])
        region_pairs = notation.read_round_trips(texts["round_trips"])
        if client not in regions.union(notation.KNOWN_REGIONS, *region_pairs):
            warnings.append(
                f"the client region {client!r} has no nodes{notation.region_hint(client, regions)},"
                " so clients are far from every node"
            )
    return warnings


def check_named_nodes(texts: Mapping[str, str], last_node: int) -> None:
    """Raise `UsageError` for a clause about a node that the cluster has never had."""
    for name in _BY_NODE:
        for selector in split_clauses(texts[name]):
            if (found := _NODE.fullmatch(selector)) and int(found[1]) > last_node:
                raise UsageError(
                    f"{name}: there is no node {selector}; the last one is {NUMBERED(last_node)}"
                )


def check_size(regions: str, nodes: int) -> None:
    """Raise `UsageError` if `regions` has counts, as in "us:2,eu:1", and their sum is not `nodes`."""
    if (size := size_of(regions)) not in (0, nodes):
        counts, _ = notation.read_regions(regions)
        names = ",".join(counts)
        raise UsageError(
            f"regions: {regions} counts {size} nodes, but the cluster has {nodes}; correct the numbers, or write {names}"
        )


def with_hardware(given: Mapping[str, Any], stored: ClusterSpec | None = None) -> dict[str, Any]:
    """Return the options as fields of `ClusterSpec`, with a preset or file expanded into the five texts.

    Unless `nodes` is given, a new cluster has as many nodes as its regions count. `stored` is the
    spec of the cluster if it already exists.
    """
    if OF_HARDWARE.isdisjoint(given):
        return dict(given)
    texts = merged(texts_of(stored or NodeSettings()), given)
    settings = {name: value for name, value in given.items() if name != "hardware"} | texts
    size = 0 if stored else size_of(texts["regions"])
    # A `nodes` among the settings comes later, so it overrides the size.
    return {"nodes": size, **settings} if size else settings


def fitted_spec(spec: ClusterSpec, stored: ClusterSpec | None) -> ClusterSpec:
    """Complete the spec of a starting cluster for its emulated hardware. Raises `UsageError`.

    Each member gets its region, default timers grow if the hardware needs that, and a real server
    with an emulated disk gets power-loss mode. `stored` is the spec of an earlier run.
    """
    if not any(texts_of(spec).values()):
        return spec
    texts = merged(texts_of(NodeSettings()), texts_of(spec))  # validated, on top of empty texts
    membership = stored or spec
    check_named_nodes(texts, max(membership.last_node, *membership.node_ids))
    learners = {node: membership.hardware.region(node) for node in membership.learners}
    voters = [node for node in membership.node_ids if node not in learners]
    # The clause for all nodes is the list of regions, such as "us:2,eu:1". Only a new list must match the size.
    stored_regions = split_clauses(stored.regions).get(ALL) if stored else None
    if split_clauses(texts["regions"]).get(ALL) != stored_regions:
        check_size(texts["regions"], len(voters))
    elif texts["regions"] == stored_regions:
        # The user repeats the earlier command. Keep the stored text, which also places the nodes that joined since.
        texts["regions"] = membership.regions
    changes: dict[str, Any] = {**texts, "regions": seated(texts["regions"], voters, learners)}
    timers = refitted(timers_of(spec), Hardware(), spec.hardware)
    may_change_timers = spec.kind.runs_raft and not spec.keeps_timers
    # Only lengthen the timers. A cluster that serves etcd's API may already have longer ones.
    if may_change_timers and timers.election_ms_min > spec.timers_at(slow=False).election_ms_min:
        changes |= timers._asdict()
    # A real server's disk can be slowed only by the tracer, which runs in power-loss mode.
    if spec.kind.needs_watcher and spec.hardware.has_disks:
        changes["power_loss"] = True
    return replace(spec, **changes)


def unfitted_spec(spec: ClusterSpec) -> ClusterSpec:
    """Undo the longer timers that `fitted_spec` chose for the hardware. Timers that the user chose stay."""
    if spec.keeps_timers:
        return spec
    return replace(spec, **refitted(timers_of(spec), spec.hardware, Hardware())._asdict())


def renumbered(spec: ClusterSpec, nodes: int, learners: tuple[int, ...] = ()) -> dict[str, Any]:
    """Return the hardware texts for a cluster that is restored from `spec` with `nodes` voters, numbered from 1.

    If the number of voters stays the same, n1, n2 and so on get the machines of the old voters.
    `learners` keep their machines, and get the numbers after `nodes`.
    """
    voters = sorted(node for node in spec.node_ids if node not in learners)
    kept_voters = voters if nodes == len(voters) else []
    old_learners = dict(enumerate(learners, nodes + 1))
    old_by_new = dict(enumerate(kept_voters, 1)) | old_learners
    new_names = {NUMBERED(old): NUMBERED(new) for new, old in old_by_new.items()}
    texts = texts_of(spec)
    for name in ("disk", "nic"):
        clauses = {}
        for selector, value in split_clauses(texts[name]).items():
            # Rename the clause of a node that is kept, drop that of any other node, and keep the rest.
            if selector in new_names or not _NODE.fullmatch(selector):
                clauses[new_names.get(selector, selector)] = value
        texts[name] = join_clauses(clauses)
    # Each new voter replaces a kept one and takes its region. If none is kept, they are spread over the regions.
    places = places_of_new(spec.hardware, range(1, nodes + 1), (), kept_voters)
    places |= {new: spec.hardware.region(old) for new, old in old_learners.items()}
    return texts | {"regions": pinned(spec.regions, places, old_learners)}


def _overlaid(before: str, given: str) -> str:
    """Return a setting with the `given` clauses on top. A clause for all nodes replaces the earlier ones."""
    clauses = split_clauses(given)
    return join_clauses(clauses if ALL in clauses else split_clauses(before) | clauses)


def _without_lost_regions(texts: Mapping[str, str], given: Mapping[str, str]) -> dict[str, str]:
    """Return the old `texts`, cleared of all references to the regions that the `given` change removes.

    Otherwise a disk, NIC, round trip or client region would name a region that no longer exists.
    """
    regions = given.get("regions", texts["regions"])
    client = texts["client_region"]
    # Start from all old regions, and subtract those that remain. The clients' old region, which may have no nodes, can
    # go too if the change names another or removes all regions.
    removed = _region_names(texts["regions"])
    if "client_region" in given or not regions:
        removed.add(client)
    removed -= {*_region_names(regions), given.get("client_region", "")}
    trips = [trip for trip in re.split("[,;]", texts["round_trips"]) if _avoids(trip, removed)]
    devices = {}
    for name in ("disk", "nic"):
        clauses = split_clauses(texts[name]).items()
        kept = {
            selector: value
            for selector, value in clauses
            if selector.removeprefix(REGION) not in removed
        }
        devices[name] = join_clauses(kept)
    return devices | {
        "regions": regions,
        "round_trips": ",".join(trips) if regions else "",
        "client_region": "" if client in removed else client,
    }


def _region_names(regions: str) -> set[str]:
    """Return the names in a text of regions, such as "us:2,eu:1". Raises `ValueError`."""
    try:
        counts, _ = notation.read_regions(regions)
    except ValueError as error:
        raise ValueError(f"regions: {error}") from None
    return set(counts)


def _avoids(round_trip: str, regions: Collection[str]) -> bool:
    """Tell whether a clause such as "us:eu=80ms" names none of these regions."""
    return all(ends.isdisjoint(regions) for ends in notation.read_round_trips(round_trip))
