"""`raftdeck ls` and `rm`: list clusters and remove them."""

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
    from cluster.emulator.status.tables import aligned
    from cluster.operate.stored import look_at

    removed = remove_leftovers()
    stored = [each for _, path in known_clusters() if (each := look_at(path)) is not None]
    found = [each for each in stored if every or each.holder is not None]
    if as_json:
        clusters = [_described(each) for each in found]
        print_json({"schema": "raftdeck.ls/1", "clusters": clusters, "removed": removed})
        return
    for name in removed:
        note(f"removed the run directory of cluster {name!r}, whose supervisor died")
    if not found:
        stopped = f"; {len(stored)} stopped: raftdeck ls --all" if stored else ""
        note(f"no cluster is running{stopped}; {how_to_begin()}")
        return
    rows = [
        [
            each.name,
            "running" if each.holder else "stopped",
            f"{each.disk_bytes / 1e6:,.1f}",
            time.strftime("%Y-%m-%d %H:%M", time.localtime(each.used_unix_s)),
            str(each.data_dir),
        ]
        for each in found
    ]
    click.echo(aligned(["CLUSTER", "STATE", "MB", "LAST USED", "DATA"], rows, frozenset({"MB"})))
    if any(each.holder is None for each in found):
        note("to delete a stopped cluster: raftdeck rm NAME")


def _described(found: StoredCluster) -> dict[str, Any]:
    return {
        "name": found.name,
        "cluster_id": found.cluster_id,
        "supervisor_pid": found.holder.pid if found.holder else None,
        "run_dir": found.holder.run_dir if found.holder else None,
        "data_dir": str(found.data_dir),
        "disk_bytes": found.disk_bytes,
        "used_unix_ms": int(found.used_unix_s * 1000),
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

    found = list({each.data_dir: each for each in map(find_stored, clusters)}.values())
    for each in found:
        if each.holder is not None:
            raise in_use(each.data_dir, each.holder)
    if not yes:
        _ask(found)
    removed = []
    for each in found:
        removed.append(remove_data(each.data_dir, only_here=only_here))
        if not as_json:
            _say_removed(removed[-1])
    if as_json:
        documents = [
            {
                "data_dir": str(one.data_dir),
                "freed_bytes": one.freed_bytes,
                "left": one.left,
                "left_on_hosts": one.unreached,
            }
            for one in removed
        ]
        print_json({"schema": "raftdeck.rm/1", "removed": documents})


def _ask(found: list[StoredCluster]) -> None:
    """Return if a person agrees; else end the verb."""
    lines = (f"{each.name}: {each.disk_bytes / 1e6:,.1f} MB in {each.data_dir}" for each in found)
    confirm_removal("\n".join([*lines, "Remove this data permanently?"]))


def _say_removed(removed: Removed) -> None:
    click.echo(f"removed {removed.data_dir}: {removed.freed_bytes / 1e6:,.1f} MB freed")
    for place in removed.unreached:
        note(
            f"not removed, because the host is unreachable or another data directory uses it: {place}"
        )
    if removed.left:
        more = f" and {len(removed.left) - 1} more" if len(removed.left) > 1 else ""
        note(f"{removed.data_dir} stays: raftdeck did not create {removed.left[0]!r}{more} in it")
