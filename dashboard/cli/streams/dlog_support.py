"""What the verbs of `raftdeck dlog` share."""

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any, Final

import click
import msgspec

from cluster.client.connections import hardware_margin_s
from cluster.client.dlog.admin import TIMEOUT_S, Admin
from cluster.client.dlog.changes import NoSuchLogError
from cluster.client.dlog.errors import LogError, QueryError, ReservedLogError
from cluster.client.types import ClientError, IndefiniteError
from cluster.common.exits import CommandError, Exit
from dashboard.cli.common.clusters import attach, why_no_quorum
from dashboard.cli.common.options import cluster_option, json_option
from dashboard.cli.common.output import note, print_json
from node.dlog.catalog import PARTITIONS_MAX, UNLISTED, LogSpec
from node.dlog.host import names

SCHEMA: Final = "raftdeck.dlog/1"
Options = Mapping[str, Any]
NATURAL: Final = click.IntRange(0, 1 << 53)
log_argument: Final = click.argument("name", metavar="LOG")
partitions_option: Final = click.option(
    "-p",
    "--partition",
    "partitions",
    type=click.IntRange(0, PARTITIONS_MAX - 1),
    multiple=True,
    metavar="P",
    help="Only this partition.",
)


def common(function: Any) -> Any:
    """Add the options that all verbs have."""
    return click.option(
        "--timeout",
        type=click.FloatRange(0, min_open=True),
        default=TIMEOUT_S,
        metavar="S",
        help=f"Give up after S seconds without an answer. [{TIMEOUT_S:g}]",
    )(cluster_option(json_option(function)))


@contextlib.contextmanager
def open_admin(options: Options) -> Iterator[Admin]:
    """Yield an `Admin`. The errors of all clients become exit codes."""
    cluster = attach(options["cluster"])
    if not cluster.spec.dlog_groups:
        raise CommandError(Exit.USAGE, "this cluster has no groups for logs; start a new one")
    endpoints, timeout = cluster.endpoints(), options["timeout"]
    context = click.get_current_context(silent=True)
    if context and context.get_parameter_source("timeout") is click.core.ParameterSource.DEFAULT:
        # A new partition needs an election, a seal and several commits.
        timeout += 3 * hardware_margin_s(endpoints)
    try:
        with Admin(endpoints, timeout) as admin:
            try:
                yield admin
            except NoSuchLogError:
                if admin.has_unlisted_records():
                    note(f"warning: {UNLISTED}")
                raise
    except ClientError as error:
        text = str(error).removesuffix("; see: raftdeck status")
        is_usage = type(error) is LogError or isinstance(error, QueryError | ReservedLogError)
        code = Exit.USAGE if is_usage else Exit.FAILED
        if error.timed_out:
            code, text = Exit.NO_QUORUM, why_no_quorum(cluster, text)
        doubt = ["it may have been applied"] if isinstance(error, IndefiniteError) else []
        raise CommandError(code, ": ".join([*getattr(error, "__notes__", doubt), text])) from None


def show(options: Options, text: str, **document: object) -> None:
    """Print a text, or with --json a document."""
    if options["as_json"]:
        operation = click.get_current_context().info_name
        print_json({"schema": SCHEMA, "op": operation, **msgspec.to_builtins(document)})
    elif text:
        click.echo(text)


def copies_in_words(log: LogSpec) -> str:
    """Say what the N and W of a log mean, for a user who has not chosen them."""
    how = log.replication
    return f"each record is stored on up to {how.n} nodes, and acknowledged once {how.w} have it on disk"


def settings_of(log: LogSpec) -> str:
    """Describe a log in one line."""
    how = log.replication
    words = [f"N={how.n} W={how.w} R={how.r}", f"copysets: {how.copysets}"]
    words += [f"on {names(log.nodes)}"] if log.nodes else []
    words += [] if log.sequencer_stores else ["the sequencer stores nothing"]
    words += [f"keeps {log.retain_s:,} s"] if log.retain_s else []
    words += [f"keeps {log.retain_bytes:,} bytes"] if log.retain_bytes else []
    return "; ".join([*words, "compacted"] if log.compact else words)
