"""`raftdeck metrics`: prints the metrics of a cluster once."""

import click

from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option
from wal.common.installation import PREFIX


@verb(
    "metrics",
    example="raftdeck metrics | grep has_leader\nraftdeck metrics --rules > alerts.yml",
)
@cluster_option
@click.option("--rules", is_flag=True, help="Print raftdeck's alert rules for Prometheus instead.")
def metrics(cluster: str | None, rules: bool) -> None:
    """Print the metrics of a running cluster in Prometheus's text format.

    A value that is not known is left out. `raftdeck up --metrics PORT` serves the same text over HTTP.
    """
    if rules:
        from importlib.resources import files

        # The package's name depends on how raftdeck is installed.
        rules_file = files(f"{PREFIX}cluster.services.metrics") / "alerts.yml"
        click.echo(rules_file.read_bytes(), nl=False)
        return
    from cluster.emulator.spec import require_extra

    require_extra("metrics", "prometheus_client")
    from cluster.services.metrics.families import all_points, text_of

    frame = attach(cluster).frame()
    click.echo(text_of(all_points(frame)), nl=False)
