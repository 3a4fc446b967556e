"""`raftdeck messages`: prints the messages of a running cluster, a recording or a simulated seed.

A record describes one message between nodes. Its fate says whether the message was delivered, held, dropped or lost.
"""

import contextlib
import json
import time
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import NoClusterError, UsageError
from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.kind.names import DEFAULT_KIND
from cluster.emulator.kind.protocol import NodeKind
from dashboard.cli.common import completers
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option, json_option
from dashboard.cli.common.output import note
from dashboard.cli.common.recorded import open_recording
from node.system import cluster_time

if TYPE_CHECKING:
    from cluster.emulator.status.messages import MessageRecord

FOLLOW_S: Final = 0.5
SETTLE_US: Final = 1_000_000
"""`--follow` waits this long for the fate of a message. If it comes later, the message is printed again."""


@verb(
    "messages",
    example="raftdeck messages --kind vote\nraftdeck messages --follow --node n2\n"
    "raftdeck messages --replay deck --json\nraftdeck messages --seed 196 --kind discard",
)
@click.option(
    "-f", "--follow", is_flag=True, help="Print new messages of every kind, until Ctrl-C."
)
@click.option(
    "--replay", metavar="RUN", shell_complete=completers.clusters, help="Read a recording."
)
@click.option("--seed", metavar="SEED", help="Simulate a seed, or the schedule in a file.")
@click.option("--profile", metavar="NAME", help="The profile of --seed, as for raftdeck sim.")
@click.option("--node", "nodes", multiple=True, metavar="nN", help="Only from or to this node.")
@click.option(
    "--kind",
    "kinds",
    multiple=True,
    metavar="KIND",
    help="Only this kind and its replies, such as vote, append, sync or heartbeats.",
)
@click.option("-g", "--group", type=click.IntRange(0), metavar="N", help="Only this Raft group.")
@click.option("--unfold", is_flag=True, help="Print every heartbeat and append on its own line.")
@cluster_option
@json_option
def messages(**options: Any) -> None:
    """Print the messages between the nodes, with the reasons for votes and what faults did.

    Votes, rejections and transfers are always recorded. Appends, heartbeats and syncs are recorded in a slow
    or held cluster, and while --follow or the dashboard's page of messages watches. --node and --kind can be
    repeated. --json prints one object per line, and folds nothing.
    """
    from cluster.emulator.status.messages import GAP, filtered, named

    chosen = [name for name in ("follow", "replay", "seed") if options[name] not in (None, False)]
    if len(chosen) > 1:
        raise UsageError(f"--{chosen[0]} and --{chosen[1]} cannot be used together")
    if options["profile"] and options["seed"] is None:
        raise UsageError("--profile needs --seed")
    names, node_kind = _senders(options)
    if why := node_kind.lacks("messages"):
        raise UsageError(f"{why}; see: raftdeck logs")
    nodes = _nodes(options["nodes"], names)
    kinds = _kinds(options, node_kind)
    printed = 0
    for batch in _batches(options):
        records = filtered(batch, nodes, kinds, options["group"])
        # A GAP record only marks missing records, so it does not count as a match.
        printed += sum(record.kind != GAP for record in records)
        if not options["as_json"]:
            records = named(records, names)
        for line in _lines(records, options):
            click.echo(line)
    if not printed:
        note("no such message is recorded; appends and heartbeats are recorded only while watched")


def _nodes(given: Iterable[str], names: NodeNames) -> list[str]:
    """Check the values of `--node`, and return the names under which records store these nodes."""
    words = [name for value in given for name in value.split(",")]
    for name in words:
        if not (name.isascii() and len(name) <= 10 and name.removeprefix("n").isdecimal()):
            raise UsageError(f"--node {name!r}: give the name of a node, such as n2")
    return [NUMBERED(names.number(name)) for name in words]


def _kinds(options: dict[str, Any], node_kind: NodeKind) -> list[str]:
    """Return the values of `--kind`. Check them against Raft's kinds, unless the nodes define their own messages."""
    from cluster.emulator.status.raft_messages import check_kinds

    kinds = [kind for value in options["kinds"] for kind in value.split(",")]
    if kinds and not node_kind.names_messages:
        check_kinds(kinds, "--kind")
    return kinds


def _senders(options: dict[str, Any]) -> tuple[NodeNames, NodeKind]:
    """Return the names and the kind of the nodes whose messages are asked for.

    A simulation gets the defaults. So does a missing cluster, which `_batches` reports later.
    """
    from cluster.emulator.local import LocalCluster

    if options["replay"] is not None:
        with open_recording(options["replay"]) as recording:
            if frame := recording.latest():
                return frame.names, frame.kind
    elif options["seed"] is None:
        with (
            contextlib.suppress(NoClusterError),
            LocalCluster.attach(options["cluster"]) as cluster,
        ):
            return cluster.spec.names, cluster.spec.kind
    return NUMBERED, DEFAULT_KIND


def _batches(options: dict[str, Any]) -> Iterable[list[MessageRecord]]:
    """Return the records from the chosen source: one batch, or an endless series with `--follow`."""
    from cluster.emulator.local import LocalCluster

    if options["seed"] is not None:
        return [_simulated(options["seed"], options["profile"])]
    if options["replay"] is not None:
        with open_recording(options["replay"]) as recording:
            return [recording.messages()]
    with LocalCluster.attach(options["cluster"]) as cluster:
        if not options["follow"]:
            return [cluster.messages()]
    from cluster.emulator.supervisor.control import MessageFeed

    # The feed must outlive this function, so click closes it when the command ends.
    feed = click.get_current_context().with_resource(MessageFeed(cluster.run_dir))
    return followed(feed.take)


def _simulated(seed_or_file: str, profile: str | None) -> list[MessageRecord]:
    """Run a seed or a stored schedule in the simulator, and return its messages."""
    from cluster.testing.sim.campaigns.campaign import SeedFailure
    from cluster.testing.sim.record import messages_of
    from cluster.testing.sim.world.plan import DEFAULT_PROFILE, PROFILES
    from dashboard.cli.testing.sim import plan_of

    profiles = [name for name in PROFILES if name == (profile or DEFAULT_PROFILE)]
    if not profiles:
        raise UsageError(f"--profile {profile!r} is unknown; choose from: {', '.join(PROFILES)}")
    outcome, records = messages_of(plan_of(seed_or_file, profiles[0]))
    if isinstance(outcome, SeedFailure):
        note(f"the run ends with a failure: {outcome.text}")
    return records


def followed(take: Callable[[], list[MessageRecord]]) -> Iterator[list[MessageRecord]]:
    """Poll `take`, and yield its records in the order of time.

    Each record is held back for `SETTLE_US`, so that it can show whether its message arrived.
    """
    from cluster.emulator.status.messages import merged

    waiting: list[MessageRecord] = []
    while True:
        waiting = merged(waiting, take())
        due_us = cluster_time.unix_ns() // 1000 - SETTLE_US
        yield [record for record in waiting if record.at_us <= due_us]
        waiting = [record for record in waiting if record.at_us > due_us]
        time.sleep(FOLLOW_S)


def _lines(records: list[MessageRecord], options: dict[str, Any]) -> Iterator[str]:
    """Yield a line for each record, as JSON or as text. Text folds repeated messages, unless `--unfold` is given."""
    from cluster.emulator.status.messages import MessageRow, fold

    if options["as_json"]:
        yield from (
            json.dumps({"schema": "raftdeck.message/1"} | record.encode()) for record in records
        )
        return
    rows = [MessageRow((record,)) for record in records] if options["unfold"] else fold(records)
    for row in rows:
        first = row.first
        moment = datetime.fromtimestamp(first.at_us / 1e6, UTC)
        if moment.year > 1970:  # virtual time begins at 0, and has no time zone
            moment = moment.astimezone()
        group = f"group {first.group}: " if first.group and not row.folded else ""
        # Show the id of a held message, because the `net` verbs select one with --id.
        held_id = f" ({first.id})" if first.fate == "held" else ""
        yield f"{moment:%H:%M:%S.%f}  {group}{row.text}{held_id}"
