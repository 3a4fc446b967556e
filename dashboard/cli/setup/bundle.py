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
    # Without a cluster, check the disk on which a cluster with the default name, "deck", would be.
    doctor_findings = examine(data_dir or default_data_dir("deck"))
    parts = collect(data_dir, document(doctor_findings))
    part_documents = []
    rows = []
    for part in parts:
        size = None if part.content is None else len(part.content)
        part_documents.append({"name": part.name, "bytes": size, "about": part.about})
        rows.append([part.name, "–" if size is None else f"{size:,}", part.about])
    # The last argument names the columns that are aligned to the right.
    table = aligned(["FILE", "BYTES", "WHAT"], rows, frozenset({"BYTES"}))
    table_of_contents = Part("contents.txt", "", f"{table}\n".encode())
    write([table_of_contents, *parts], file)
    if as_json:
        print_json({"schema": "raftdeck.bundle/1", "file": str(file), "parts": part_documents})
    else:
        click.echo(f"{table}\nwrote {file}: {file.stat().st_size / 1e3:,.0f} kB")
    note(f"It is all text. Read it before you send it: tar -xzf {file}")


def _data_dir(cluster: str | None) -> Path | None:
    """Return the data directory of the cluster to bundle; None if there is no cluster.

    Without a name, choose the only running cluster, or else the only cluster that exists.
    """
    from cluster.common.files.known import known_clusters
    from cluster.common.files.paths import holder_of_data
    from cluster.emulator.local import names_directory
    from cluster.operate.stored import find_stored

    if cluster is not None:
        # Take a directory without reading its CLUSTER.json, because that file may be the damaged part.
        if names_directory(cluster) and Path(cluster).is_dir():
            return Path(cluster).absolute()
        return find_stored(cluster).data_dir
    known = known_clusters()
    # A cluster is running if a live supervisor holds its data directory.
    running = [(name, data_dir) for name, data_dir in known if holder_of_data(data_dir)]
    candidates = running or known
    if not candidates:
        return None
    if len(candidates) > 1:
        names = ", ".join(name for name, _ in candidates)
        raise CommandError(Exit.USAGE, f"there are several clusters: {names}; add --cluster NAME")
    _, data_dir = candidates[0]
    return data_dir
