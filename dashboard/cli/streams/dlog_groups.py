"""`raftdeck dlog groups` and `raftdeck dlog transactions`."""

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
        rows = [
            row for group in admin.session.run(admin.groups.names) for row in _rows(admin, group)
        ]
    show(options, _table(rows), groups=rows)
    if not rows:
        note("there is no group; try: raftdeck dlog consume LOG --group NAME")


def _rows(admin: Admin, group: str) -> list[dict[str, Any]]:
    run, rows = admin.session.run, []
    offsets, members = run(admin.groups.offsets, group), run(admin.groups.members, group)
    number, generation = run(admin.groups.generation, group)
    count = len(generation.members if KAFKA in members else members)
    head = {"group": group, "members": count, "generation": number}
    for log in admin.logs():
        own = {n: offsets[x.id].offset for n, x in enumerate(log.partitions) if x.id in offsets}
        if own:
            for n, span in admin.offsets(log.name, own).items():
                rows.append(
                    head
                    | {"log": log.name, "partition": n, "offset": own[n], "lag": span.stop - own[n]}
                )
    return rows or ([head | dict.fromkeys(("log", "partition", "offset", "lag"))] if count else [])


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
        states, now_ms = admin.session.run(admin.transactions.states), time.time_ns() // 1_000_000
    rows = []
    for state in sorted(states, key=lambda state: state.name):
        words = {"": "none", "commit": "committed", "abort": "aborted"}[state.outcome]
        left_s = None
        if state.phase == "open":
            left_s = max(0, state.began_ms + state.lifetime_ms - now_ms) / 1000
            words = "open" if left_s else "expired"
        rows.append(
            {
                "id": state.name,
                "epoch": state.epoch,
                "transaction": state.count,
                "state": words,
                "timeout_s": state.timeout_ms / 1000,
                "left_s": left_s,
            }
        )
    show(options, _table(rows), transactions=rows)
    if not rows:
        note("no producer has used a transaction")


def _table(rows: list[dict[str, Any]]) -> str:
    cells = [[UNKNOWN if x is None else str(x) for x in row.values()] for row in rows]
    return aligned([name.upper() for name in rows[0]], cells) if rows else ""
