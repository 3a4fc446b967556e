"""`raftdeck dlog groups` and `raftdeck dlog transactions`.

A consumer group's *generation* lists the members that share the partitions. Each rebalance begins a new one.
`admin.session.run` runs one asynchronous request and waits for its result.
"""

import time
from typing import Any

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.groups import KAFKA
from cluster.emulator.status.symbols import UNKNOWN
from cluster.emulator.status.tables import aligned
from dashboard.cli.common.commands import verb
from dashboard.cli.common.output import note
from dashboard.cli.streams.dlog_support import common, open_admin, show


@verb("groups", example="raftdeck dlog consume orders --group kitchen\nraftdeck dlog groups")
@common
def groups(**options: Any) -> None:
    """List the consumer groups, also those of Kafka's clients.

    OFFSET is where a group continues, and LAG how many offsets it is behind the end. The marker of a
    transaction also takes an offset.
    """
    with open_admin(options) as admin:
        group_names = admin.session.run(admin.groups.names)
        rows = [row for group in group_names for row in _rows(admin, group)]
    show(options, _table(rows), groups=rows)
    if not rows:
        note("there is no group; try: raftdeck dlog consume LOG --group NAME")


def _rows(admin: Admin, group: str) -> list[dict[str, Any]]:
    """Return one row for each partition in which a consumer group has committed an offset.

    A group that has members but no offsets gets one row without a partition.
    """
    commits = admin.session.run(admin.groups.offsets, group)
    members = admin.session.run(admin.groups.members, group)
    generation_number, generation = admin.session.run(admin.groups.generation, group)
    # All Kafka clients of a group appear as the one member KAFKA. Only the generation lists them.
    member_count = len(generation.members if KAFKA in members else members)
    group_cells = {"group": group, "members": member_count, "generation": generation_number}
    rows = []
    for log in admin.logs():
        committed = {
            number: commits[partition.id].offset
            for number, partition in enumerate(log.partitions)
            if partition.id in commits
        }
        if not committed:
            continue
        for number, stored in admin.offsets(log.name, committed).items():
            offset = committed[number]
            lag = stored.stop - offset
            rows.append(
                group_cells | {"log": log.name, "partition": number, "offset": offset, "lag": lag}
            )
    if member_count and not rows:
        return [group_cells | dict.fromkeys(("log", "partition", "offset", "lag"))]
    return rows


@verb(
    "transactions",
    example="raftdeck dlog produce orders a b --transaction mine\nraftdeck dlog transactions",
)
@common
def transactions(**options: Any) -> None:
    """List the transactional ids, each with its newest transaction.

    EPOCH grows whenever a producer takes the id, and TRANSACTION counts its transactions. LEFT_S is the
    time until an open one expires.
    An expired transaction is aborted as soon as a consumer reaches it, or else by the supervisor.
    """
    with open_admin(options) as admin:
        states = admin.session.run(admin.transactions.states)
        now_ms = time.time_ns() // 1_000_000
    rows = []
    for state in sorted(states, key=lambda state: state.name):
        # The outcome is empty until a transaction is decided.
        status = {"": "none", "commit": "committed", "abort": "aborted"}[state.outcome]
        left_s = None
        if state.phase == "open":
            left_s = max(0, state.began_ms + state.lifetime_ms - now_ms) / 1000
            status = "open" if left_s else "expired"
        rows.append(
            {
                "id": state.name,
                "epoch": state.epoch,
                "transaction": state.count,
                "state": status,
                "timeout_s": state.timeout_ms / 1000,
                "left_s": left_s,
            }
        )
    show(options, _table(rows), transactions=rows)
    if not rows:
        note("no producer has used a transaction")


def _table(rows: list[dict[str, Any]]) -> str:
    """Format rows as a table whose headings are their keys; an empty string if there are no rows."""
    if not rows:
        return ""
    cells = [[UNKNOWN if value is None else str(value) for value in row.values()] for row in rows]
    return aligned([name.upper() for name in rows[0]], cells)
