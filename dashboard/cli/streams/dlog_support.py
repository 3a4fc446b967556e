"""What the commands of `raftdeck dlog` share: options, the connection to the cluster, and output.

A distributed log stores N copies of each record. A write needs W of them, and a read R. A *copyset* is the set of
nodes that have one record, and the *sequencer* is the node that assigns a partition's offsets.
"""

import contextlib
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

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

if TYPE_CHECKING:
    from cluster.emulator.local import LocalCluster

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
    """Add the options that all verbs have: --timeout, --cluster and --json."""
    timeout_option = click.option(
        "--timeout",
        type=click.FloatRange(0, min_open=True),
        default=TIMEOUT_S,
        metavar="S",
        help=f"Give up after S seconds without an answer. [{TIMEOUT_S:g}]",
    )
    return timeout_option(cluster_option(json_option(function)))


@contextlib.contextmanager
def open_admin(options: Options) -> Iterator[Admin]:
    """Connect to the cluster that `options` name, and yield its `Admin`.

    A `ClientError` in the block becomes a `CommandError` with the fitting exit code.
    """
    cluster = attach(options["cluster"])
    if not cluster.spec.dlog_groups:
        raise CommandError(Exit.USAGE, "this cluster has no groups for logs; start a new one")
    endpoints = cluster.endpoints()
    timeout = options["timeout"]
    context = click.get_current_context(silent=True)
    if context and context.get_parameter_source("timeout") is click.core.ParameterSource.DEFAULT:
        # Slow emulated hardware extends the default: a new partition needs an election, a seal and several commits.
        timeout += 3 * hardware_margin_s(endpoints)
    try:
        with Admin(endpoints, timeout) as admin:
            try:
                yield admin
            except NoSuchLogError:
                # The log may be missing because the catalog of logs was lost while the nodes kept its records.
                if admin.has_unlisted_records():
                    note(f"warning: {UNLISTED}")
                raise
    except ClientError as error:
        raise _command_error(error, cluster) from None


def _command_error(error: ClientError, cluster: LocalCluster) -> CommandError:
    """Convert a client's error into the message and the exit code of a command."""
    # After a timeout, `why_no_quorum` adds this advice or a diagnosis, so remove it here.
    text = str(error).removesuffix("; see: raftdeck status")
    if error.timed_out:
        code = Exit.NO_QUORUM
        text = why_no_quorum(cluster, text)
    elif type(error) is LogError or isinstance(error, QueryError | ReservedLogError):
        # The request itself is wrong. Other subclasses of `LogError`, such as a missing log, count as failures.
        code = Exit.USAGE
    else:
        code = Exit.FAILED
    # A note on the error says exactly what was applied, so it replaces the general warning.
    warning = ["it may have been applied"] if isinstance(error, IndefiniteError) else []
    notes = getattr(error, "__notes__", warning)
    return CommandError(code, ": ".join([*notes, text]))


def show(options: Options, text: str, **document: object) -> None:
    """Print the result of a command: `text`, or with --json the fields of `document`."""
    if options["as_json"]:
        operation = click.get_current_context().info_name
        print_json({"schema": SCHEMA, "op": operation, **msgspec.to_builtins(document)})
    elif text:
        click.echo(text)


def copies_in_words(log: LogSpec) -> str:
    """Explain a log's number of copies (N) and write quorum (W) in words, for a user who has not chosen them."""
    replication = log.replication
    return f"each record is stored on up to {replication.n} nodes, and acknowledged once {replication.w} have it on disk"


def settings_of(log: LogSpec) -> str:
    """Describe the replication and the retention of a log in one line."""
    replication = log.replication
    phrases = [
        f"N={replication.n} W={replication.w} R={replication.r}",
        f"copysets: {replication.copysets}",
    ]
    if log.nodes:
        phrases.append(f"on {names(log.nodes)}")
    if not log.sequencer_stores:
        phrases.append("the sequencer stores nothing")
    if log.retain_s:
        phrases.append(f"keeps {log.retain_s:,} s")
    if log.retain_bytes:
        phrases.append(f"keeps {log.retain_bytes:,} bytes")
    if log.compact:
        phrases.append("compacted")
    return "; ".join(phrases)
