"""Changes the pace of a running node: its timers, and the time that its messages take (the knob `slow`). Pure.

Theory of operation. The nodes of a cluster cannot change at the same moment, and a fast follower would take a slow
leader for dead. So each change has two steps, and the second begins when all nodes have made the first:

    tempo      heartbeats and messages   election timeouts
    fast       fast                      short
    patient    fast                      long
    slow       slow                      long

Neighbouring rows work together, because no node then expects heartbeats more often than another sends them.
The knobs of the timers take the same two steps. Their patient tempo is made from `Timers.bridge_to`.

A read lease and a voter's promise keep the length with which the cluster began (`State.promise_ns`). So a lease
never outlasts a promise, whichever timers each node has, and whenever it learns of them. For the same reason a
restarted node is assembled with the first timers, and only then gets the present ones.
"""

from dataclasses import replace
from functools import partial
from typing import NamedTuple

from node.config import SLOW_LATENCY_MS, Tempo, Timers
from node.policy.state import PolicyConfig
from node.raft.types import HOLD_BYTES_MAX, CoreConfig
from node.runtime.multiraft import MultiRaft
from wal.common.quantities import MS


class Rules(NamedTuple):
    """The other fields of `CoreConfig` and `PolicyConfig` that knobs change."""

    stretches: bool = True
    silent_bytes_max: int = HOLD_BYTES_MAX
    leader_nodes: tuple[int, ...] = ()
    """Empty: those with which the group began."""


def latency_ns(tempo: Tempo) -> int:
    """Return how long each message between two nodes takes."""
    return SLOW_LATENCY_MS * MS if tempo == "slow" else 0


def set_tempo(
    node: MultiRaft,
    tempo: Tempo,
    fast: Timers,
    slow: Timers,
    *,
    elects_as_etcd: bool = False,
    rules: Rules | None = None,
) -> None:
    """Give all groups the timers of a tempo. The caller delays the messages by `latency_ns`."""
    timers = {
        "fast": fast,
        "patient": slow._replace(heartbeat_ms=fast.heartbeat_ms),
        "slow": slow,
    }[tempo]
    rules = rules or Rules()
    # The table applies these two functions to the core's and the policy's configuration of every group.
    retimed = partial(_retimed, timers, tempo, elects_as_etcd, rules)
    node.table.change_timers(retimed, partial(_preferring, tempo, rules))
    node.detector.round_trips.expect_latency(latency_ns(tempo))


def _retimed(
    timers: Timers, tempo: Tempo, elects_as_etcd: bool, rules: Rules, config: CoreConfig
) -> CoreConfig:
    """Return a core's configuration with the timers and the rules of a tempo."""
    return replace(
        config,
        heartbeat_ns=timers.heartbeat_ms * MS,
        election_ns_min=timers.election_ms_min * MS,
        election_ns_max=timers.election_ms_max * MS,
        # Usually a broken connection also starts an election, and idle groups quiesce. `timers_only` turns both off: in
        # slow motion, so that people can watch the timers run out, and for group 0 (which holds the keys) of a cluster
        # that imitates etcd, where only a timeout reveals a dead leader.
        timers_only=tempo != "fast" or (elects_as_etcd and config.group == 0),
        stretches=rules.stretches,
        silent_bytes_max=rules.silent_bytes_max,
    )


def _preferring(tempo: Tempo, rules: Rules, config: PolicyConfig) -> PolicyConfig:
    """Return a policy's configuration with the preferred leaders. At a slow pace, leadership stays where it is."""
    # Unless a knob names the leaders, fall back to the node that the user has chosen, if any.
    chosen = (config.preferred,) if config.is_chosen else ()
    return replace(config, keeps_leader=tempo != "fast", leader_nodes=rules.leader_nodes or chosen)
