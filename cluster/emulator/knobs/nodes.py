"""Translates between the knobs and the settings of nodes, for real and for simulated clusters.

*Knobs* are the settings that can change while a cluster runs. The log's *policy* says when it syncs. Four of the
policy's fields have knobs of their own, and the knob `wal` holds the others as a text, such as "io=direct".
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any, Final

from cluster.common.exits import UsageError
from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.knobs.hardware import hardware_of, merged
from cluster.emulator.knobs.placement import crowding
from cluster.emulator.knobs.presets import preset_of
from cluster.emulator.knobs.table import KNOBS, Changes, Value
from cluster.emulator.knobs.timers import OWN_TIMERS, check_timers, following, refitted, timers_of
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import Knobs
from node.config import Timers
from node.hardware.notation import texts_of
from wal.policy import Commit, SyncPolicy, policy_of_text

_COMMITS: Final[Mapping[str, Commit]] = {"naive": "record", "group": "group", "off": "buffered"}
_WITH_OWN_KNOB: Final = ("commit", "gather_records", "gather_us", "commit_delay_us")


def with_policy(knobs: Knobs, policy: SyncPolicy) -> Knobs:
    """Return the knobs with the values that describe a log's sync policy.

    The policy's fields that have no knob of their own go into `wal`, if they differ from the
    default.
    """
    defaults = asdict(_usual(policy))
    others = ",".join(
        f"{name}={value}"
        for name, value in asdict(policy).items()
        if value != defaults[name] and name not in _WITH_OWN_KNOB
    )
    (sync,) = (word for word, commit in _COMMITS.items() if commit == policy.commit)
    # Naive syncs have no batches, so these two knobs then keep their values for later.
    if sync != "naive":
        knobs = replace(knobs, batch=policy.gather_records, wait_ms=policy.gather_us / 1000)
    delay_ms = policy.commit_delay_us / 1000
    # "natural" is the name of the default preset.
    return replace(knobs, sync=sync, commit_delay_ms=delay_ms, wal=others or "natural")


def policy_of(knobs: Knobs, first: SyncPolicy) -> SyncPolicy:
    """Return the log's sync policy for these knobs. Raises `UsageError`.

    `first` is the policy with which the cluster started. It supplies the segment size, which cannot change.
    """
    has_batches = knobs.sync != "naive"
    batch = knobs.batch if has_batches else 0
    wait_us = round(knobs.wait_ms * 1000) if has_batches else 0
    fields = [
        knobs.wal,
        f"commit={_COMMITS[knobs.sync]}",
        f"gather_records={batch}",
        f"gather_us={wait_us}",
        f"commit_delay_us={round(knobs.commit_delay_ms * 1000)}",
    ]
    if not wait_us:  # the log refuses `gather_bytes` without a wait, and `knobs.wal` may set it
        fields.append("gather_bytes=0")
    return _read(",".join(fields), _usual(first))


def changed(knobs: Knobs, changes: Changes, first: SyncPolicy, usual: Timers = OWN_TIMERS) -> Knobs:
    """Return the knobs after a change, including the knobs that must change with it. Raises `UsageError`.

    A text in `wal` may set the sync knobs, new hardware may change the default timers, and one timer moves the others.
    `first` is the log's policy at the start, and `usual` are the default timers without emulated hardware.
    """
    values: dict[str, Any] = dict(changes)
    if (text := values.pop("wal", None)) is not None:
        # The new text replaces the old one, and applies on top of the sync knobs.
        policy = _read(text, policy_of(replace(knobs, wal=""), first))
        if policy.segment_bytes != first.segment_bytes:
            raise UsageError(
                "segment_bytes cannot change while the cluster runs; give it to: raftdeck up --wal"
            )
        knobs = with_policy(knobs, policy)
    if not OF_HARDWARE.isdisjoint(values):
        after = with_texts(knobs, merged(texts_of(knobs), values))
        timers = refitted(timers_of(knobs), hardware_of(knobs), hardware_of(after), usual)
        knobs = replace(after, **timers._asdict())
        values = {name: value for name, value in values.items() if name not in OF_HARDWARE}
    timers = following(timers_of(knobs), values)
    check_timers(timers)
    values.update(timers._asdict())
    return replace(knobs, **values)


def with_texts(knobs: Knobs, texts: Mapping[str, Any]) -> Knobs:
    """Return the knobs with other hardware settings (disk, nic and so on), and with the name of their preset."""
    return replace(knobs, hardware=preset_of(texts), **texts)


def changes_to(wanted: Knobs, now: Knobs) -> dict[str, Value]:
    """Return the change that turns the knobs `now` into exactly `wanted`.

    It names all timers or none, because a timer that is left out would adapt to the others. It leaves out `hardware`,
    which only names the preset that the single hardware knobs amount to.
    """
    timers = Timers._fields if timers_of(wanted) != timers_of(now) else ()
    return {
        name: knob.of(wanted)
        for name, knob in KNOBS.items()
        if (knob.of(wanted) != knob.of(now) and name != "hardware") or name in timers
    }


def check_vote_delay(knobs: Knobs, timeout_ms: int) -> None:
    """Raise `UsageError` unless a node can store its vote within an election timeout."""
    if knobs.wait_ms + knobs.sync_ms >= timeout_ms:
        raise UsageError(
            f"batch wait and sync time would delay each vote by {knobs.wait_ms + knobs.sync_ms:g} ms, so"
            f" elections would fail; stay below the election timeout of {timeout_ms} ms (--election-ms-min)"
        )


def leavers(frame: ClusterFrame, members: Sequence[int], count: int) -> tuple[int, ...]:
    """Choose the members that leave, so that `count` stay.

    Unhealthy nodes leave first, then the newest ones of the fullest region, and leaders last.
    """
    leaders = {frame.leader(group) for group in range(frame.groups)}
    healthy = frame.healthy()
    staying_first = sorted(
        members, key=lambda node: (node not in healthy, node not in leaders, node)
    )
    # Sort again, so that those who stay are spread over the regions. Ties keep the order from above.
    fullness = crowding(frame.hardware, staying_first)
    staying_first.sort(key=lambda node: (node not in healthy, fullness[node]))
    return tuple(sorted(staying_first[count:]))


def _usual(policy: SyncPolicy) -> SyncPolicy:
    """Return the default policy, but with the segment size of `policy`, and a fill step that fits into it."""
    step = min(SyncPolicy().fill_step_bytes, policy.segment_bytes)
    return SyncPolicy(segment_bytes=policy.segment_bytes, fill_step_bytes=step)


def _read(text: str, base: SyncPolicy) -> SyncPolicy:
    """Return `base` with the log options of a text. Raises `UsageError`."""
    try:
        return policy_of_text(text, base)
    except ValueError as error:
        raise UsageError(f"log options: {error}") from None
