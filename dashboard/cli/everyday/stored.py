"""`raftdeck ls` and `rm`: list clusters and remove them.

A cluster's `holder` is the supervisor process that holds the lock of its data directory; None if it is stopped.
"""

import time
from typing import TYPE_CHECKING, Any

import click

from dashboard.cli.common import completers
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import confirm_removal, json_option, yes_option
from dashboard.cli.common.output import note, print_json

if TYPE_CHECKING:
    from cluster.operate.stored import Removed, StoredCluster


@verb("ls", example="raftdeck ls\nraftdeck ls --all\nraftdeck ls --json")
@click.option(
    "-a",
    "--all",
    "every",
    is_flag=True,
    help="Also list stopped clusters, with the size of their data.",
)
@json_option
def ls(every: bool, as_json: bool) -> None:
    """List your running clusters, and clean up after clusters that died.

    --all also lists stopped clusters whose data is in the default directory. raftdeck does not
    remember other directories that were given with `up --data`.
    """
    from cluster.common.files.known import how_to_begin, known_clusters
    from cluster.emulator.local import remove_leftovers
    from cluster.operate.stored import look_at

    removed = remove_leftovers()
    stored = [cluster for _, path in known_clusters() if (cluster := look_at(path)) is not None]
    listed = [cluster for cluster in stored if every or cluster.holder is not None]
    if as_json:
        documents = [_cluster_document(cluster) for cluster in listed]
        print_json({"schema": "raftdeck.ls/1", "clusters": documents, "removed": removed})
        return
    for name in removed:
        note(f"removed the run directory of cluster {name!r}, whose supervisor died")
    if not listed:
        stopped = f"; {len(stored)} stopped: raftdeck ls --all" if stored else ""
        note(f"no cluster is running{stopped}; {how_to_begin()}")
        return
    click.echo(_table(listed))
    if any(cluster.holder is None for cluster in listed):
        note("to delete a stopped cluster: raftdeck rm NAME")


def _table(clusters: list[StoredCluster]) -> str:
    """Return the table of `ls`, with a row for each cluster and the sizes aligned to the right."""
    from cluster.emulator.status.tables import aligned

    rows = [
        [
            cluster.name,
            "running" if cluster.holder else "stopped",
            f"{cluster.disk_bytes / 1e6:,.1f}",
            time.strftime("%Y-%m-%d %H:%M", time.localtime(cluster.used_unix_s)),
            str(cluster.data_dir),
        ]
        for cluster in clusters
    ]
    return aligned(["CLUSTER", "STATE", "MB", "LAST USED", "DATA"], rows, frozenset({"MB"}))


def _cluster_document(cluster: StoredCluster) -> dict[str, Any]:
    """Return one cluster for `ls --json`."""
    return {
        "name": cluster.name,
        "cluster_id": cluster.cluster_id,
        "supervisor_pid": cluster.holder.pid if cluster.holder else None,
        "run_dir": cluster.holder.run_dir if cluster.holder else None,
        "data_dir": str(cluster.data_dir),
        "disk_bytes": cluster.disk_bytes,
        "used_unix_ms": int(cluster.used_unix_s * 1000),
    }


@verb("rm", example="raftdeck rm deck\nraftdeck rm demo-0102-030405 ./deck --yes")
@click.argument(
    "clusters", nargs=-1, required=True, metavar="NAME|DIR…", shell_complete=completers.clusters
)
@click.option(
    "--only-here", is_flag=True, help="Leave the data on the hosts of Ray, and do not ask Ray."
)
@yes_option
@json_option
def rm(clusters: tuple[str, ...], only_here: bool, yes: bool, as_json: bool) -> None:
    """Remove the data of stopped clusters: logs, snapshots, recordings. This cannot be undone.

    A word without a slash is a cluster's name, as `ls --all` shows it.
    """
    from cluster.operate.stored import find_stored, in_use, remove_data

    # Two arguments may name the same directory.
    targets = list({cluster.data_dir: cluster for cluster in map(find_stored, clusters)}.values())
    for cluster in targets:
        if cluster.holder is not None:
            raise in_use(cluster.data_dir, cluster.holder)
    if not yes:
        _confirm(targets)
    removed = []
    for cluster in targets:
        removed.append(remove_data(cluster.data_dir, only_here=only_here))
        if not as_json:
            _say_removed(removed[-1])
    if as_json:
        documents = [
            {
                "data_dir": str(removal.data_dir),
                "freed_bytes": removal.freed_bytes,
                "left": removal.left,
                "left_on_hosts": removal.unreached,
            }
            for removal in removed
        ]
        print_json({"schema": "raftdeck.rm/1", "removed": documents})


def _confirm(clusters: list[StoredCluster]) -> None:
    """List the clusters, and ask the user to confirm their removal. Raises `CommandError` without a confirmation."""
    lines = (
        f"{cluster.name}: {cluster.disk_bytes / 1e6:,.1f} MB in {cluster.data_dir}"
        for cluster in clusters
    )
    confirm_removal("\n".join([*lines, "Remove this data permanently?"]))


def _say_removed(removed: Removed) -> None:
    """Report how much space a removal freed, and what it had to leave."""
    click.echo(f"removed {removed.data_dir}: {removed.freed_bytes / 1e6:,.1f} MB freed")
    for place in removed.unreached:
        note(
            f"not removed, because the host is unreachable or another data directory uses it: {place}"
        )
    if removed.left:
        more = f" and {len(removed.left) - 1} more" if len(removed.left) > 1 else ""
        note(f"{removed.data_dir} stays: raftdeck did not create {removed.left[0]!r}{more} in it")
