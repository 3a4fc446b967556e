"""`raftdeck bundle`: one archive for a bug report."""

import time
from pathlib import Path

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.files.output_files import check_output
from cluster.common.files.output_kinds import BUNDLE
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option, json_option
from dashboard.cli.common.output import note, print_json


@verb("bundle", example="raftdeck bundle\nraftdeck bundle bug.tar.gz --cluster deck")
@click.argument("file", type=click.Path(path_type=Path), required=False)
@cluster_option
@json_option
def bundle(file: Path | None, cluster: str | None, as_json: bool) -> None:
    """Write one archive for a bug report, without secrets and without your data.

    It has versions, the checks of `doctor`, and the cluster's settings, status, events, log files and
    newest frames. The cluster may be running or stopped. FILE is a new tar.gz file
    [raftdeck-bundle-TIME.tar.gz]. docs/how-to/install.md says what is removed.
    """
    from cluster.common.files.paths import default_data_dir
    from cluster.emulator.status.tables import aligned
    from cluster.operate.bundle import Part, collect, write
    from cluster.operate.doctor import document, examine

    data_dir = _data_dir(cluster)
    file = file or Path(time.strftime("raftdeck-bundle-%Y%m%d-%H%M%S.tar.gz"))
    check_output(file, BUNDLE)
    note(f"reading {data_dir}" if data_dir else "there is no cluster; reading only this machine")
    parts = collect(data_dir, document(examine(data_dir or default_data_dir("deck"))))
    sizes = [None if part.content is None else len(part.content) for part in parts]
    rows = [(part.name, size, part.about) for part, size in zip(parts, sizes, strict=True)]
    cells = [[name, "–" if size is None else f"{size:,}", about] for name, size, about in rows]
    table = aligned(["FILE", "BYTES", "WHAT"], cells, frozenset({"BYTES"}))
    write([Part("contents.txt", "", f"{table}\n".encode()), *parts], file)
    if as_json:
        listed = [{"name": name, "bytes": size, "about": about} for name, size, about in rows]
        print_json({"schema": "raftdeck.bundle/1", "file": str(file), "parts": listed})
    else:
        click.echo(f"{table}\nwrote {file}: {file.stat().st_size / 1e3:,.0f} kB")
    note(f"It is all text. Read it before you send it: tar -xzf {file}")


def _data_dir(cluster: str | None) -> Path | None:
    """Return the directory of the named cluster, or the only running one, or the only one."""
    from cluster.common.files.known import known_clusters
    from cluster.common.files.paths import holder_of_data
    from cluster.emulator.local import names_directory
    from cluster.operate.stored import find_stored

    if cluster is not None:  # its CLUSTER.json may be the damaged part
        is_directory = names_directory(cluster) and Path(cluster).is_dir()
        return Path(cluster).absolute() if is_directory else find_stored(cluster).data_dir
    known = known_clusters()
    found = [(name, path) for name, path in known if holder_of_data(path)] or known
    if len(found) > 1:
        names = ", ".join(name for name, _ in found)
        raise CommandError(Exit.USAGE, f"there are several clusters: {names}; add --cluster NAME")
    return found[0][1] if found else None
