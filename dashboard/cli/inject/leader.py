"""`raftdeck leader`: who leads, and why."""

import click

from cluster.common.exits import CommandError, Exit, UsageError
from cluster.common.names import NUMBERED
from cluster.emulator.status.elections import explain, who_elected
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import listed
from cluster.emulator.status.parts import is_plain, leaders_line
from cluster.emulator.status.symbols import (
    INFERRED,
    UNKNOWN,
    are_roles_inferred,
    has_roles,
    why_leader_unknown,
)
from cluster.emulator.status.tables import leader_row, leaders, leaders_table, lost_quorum
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb, verb_group
from dashboard.cli.common.options import cluster_option, group_option, json_option
from dashboard.cli.common.output import note, print_json


@verb_group(
    "leader",
    example="raftdeck leader\nraftdeck node lead n2   # hand the leadership over",
    default="show",
)
def leader() -> None:
    """Show the leaders of groups, and explain elections."""


@verb("show", example="raftdeck leader show\nraftdeck leader show --all --json")
@cluster_option
@group_option
@click.option("--all", "every", is_flag=True, help="Show every group, one per line.")
@json_option
def show(cluster: str | None, group: int, every: bool, as_json: bool) -> None:
    """Show the leader and the term of a group, or of every group (--all)."""
    frame = attach(cluster).frame()
    if every:
        _show_all(frame, as_json)
        return
    _check_group(frame, group)
    leader_node = frame.leader(group)
    if not has_roles(frame):
        raise CommandError(Exit.NO_QUORUM, frame.kind.words.no_leader)
    if leader_node is None:
        raise CommandError(
            Exit.NO_QUORUM,
            why_leader_unknown(frame, group)
            or f"no node leads group {group}; wait with: raftdeck status --wait leader=all",
        )
    term_and_commit = {name: leader_row(frame, group)[name] for name in ("term", "commit")}
    if as_json:
        document = {"schema": "raftdeck.leader/1", "group": group, "leader": leader_node}
        if are_roles_inferred(frame):
            document["is_inferred"] = True
        print_json(
            document | term_and_commit | ({} if is_plain(frame) else {"leaders": frame.leaders()})
        )
    elif not is_plain(frame):  # a cluster of several parts or shards can have several leaders
        click.echo(frame.names.join(frame.serving().leaders()))
        note(leaders_line(frame))
    else:
        click.echo(frame.names(leader_node))
        note(
            ", ".join(
                f"{name} {UNKNOWN if value is None else value}"
                for name, value in term_and_commit.items()
            )
        )
        if are_roles_inferred(frame):
            note(f"{INFERRED} from the program's messages")


def _check_group(frame: ClusterFrame, group: int) -> None:
    """Raise a usage error if the cluster has no Raft group with this number."""
    if not 0 <= group < frame.groups:
        raise CommandError(Exit.USAGE, f"no group {group}; there are 0 to {frame.groups - 1}")


def _show_all(frame: ClusterFrame, as_json: bool) -> None:
    """Print the leader of each group. Exit with NO_QUORUM if any group's leader is missing or unknown."""
    leader_by_group = [frame.leader(group) for group in range(frame.groups)]
    counts = {
        NUMBERED(node_frame.node): leader_by_group.count(node_frame.node)
        for node_frame in frame.nodes
    }
    if as_json:
        document = {"schema": "raftdeck.leaders/1", "groups": leaders(frame), "counts": counts}
        if frame.names != NUMBERED:  # one node is called n0
            # Map the shown names to the keys of `counts`. An alias inside `counts` would count a node twice.
            document["names"] = {frame.names.renamed(key): key for key in counts}
        print_json(document)
    else:
        click.echo(leaders_table(frame))
        count_texts = (
            f"{frame.names(node_frame.node)} {leader_by_group.count(node_frame.node)}"
            for node_frame in listed(frame)
        )
        note("leads: " + ", ".join(count_texts))
    unknown_groups = [*filter(frame.is_leader_unknown, range(frame.groups))]
    if leaderless := leader_by_group.count(None) - len(unknown_groups):
        raise CommandError(
            Exit.NO_QUORUM,
            f"{leaderless} of {frame.groups} groups have no leader; a group needs a majority of its"
            " nodes: raftdeck status",
        )
    if unknown_groups:
        raise CommandError(Exit.NO_QUORUM, why_leader_unknown(frame, unknown_groups[0]))


leader.add_command(show)


@verb("why", example="raftdeck leader why")
@cluster_option
@group_option
@json_option
def why(cluster: str | None, group: int, as_json: bool) -> None:
    """Explain the last election: its cause and its votes.

    It also lists refusals with their reasons, and the repairs of logs. If nobody leads,
    this says what each node waits for.
    """
    attached = attach(cluster)
    frame = attached.frame()
    _check_group(frame, group)
    if why_not := frame.kind.lacks("elections"):
        raise UsageError(why_not)
    election = explain(frame, group, records=attached.messages())
    if as_json:
        print_json(election.encode())
    elif election.leader is not None:
        reason = f": {election.why}" if election.why else ""
        click.echo(
            f"{frame.names(election.leader)} was elected leader in term {election.term}{reason}"
        )
        # `votes` names the voters. `ballots` has the details, which come from the recorded messages.
        if not election.ballots and len(election.votes) > 1:
            note(f"it had the {who_elected(election.votes)}; the messages are no longer in memory")
    else:
        for node, text in election.waiting.items():
            click.echo(f"{frame.names(node)}  {text}")
    if not as_json:
        for line in election.ballots:
            click.echo(f"  {line}")
    if election.leader is None:
        lost = lost_quorum(frame) or why_leader_unknown(frame, group)
        raise CommandError(Exit.NO_QUORUM, lost or f"no node leads group {group} yet")


leader.add_command(why)
