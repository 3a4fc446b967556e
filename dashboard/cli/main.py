"""`raftdeck`: the table of commands. Each one is imported only when it is used."""

import sys
from pathlib import Path
from typing import Final

import click

from dashboard.cli.common.commands import CONTEXT, LazyGroup, LazyVerb
from dashboard.cli.common.running import State, run

_SECTIONS: Final = {
    "Everyday": {
        "demo": LazyVerb(".everyday.demo", "demo", "Break a cluster on purpose; show that it loses nothing."),
        "up": LazyVerb(".everyday.up", "up", "Start a cluster."),
        "status": LazyVerb(".everyday.status", "status", "Show every node, or wait for a state."),
        "dash": LazyVerb(".everyday.dash", "dash", "Open the dashboard of a running cluster."),
        "kv": LazyVerb(".everyday.kv", "kv", "Read and write keys."),
        "logs": LazyVerb(".everyday.logs", "logs", "Show the log files of nodes."),
        "down": LazyVerb(".everyday.up", "down", "Stop a cluster; its data stays."),
        "ls": LazyVerb(".everyday.stored", "ls", "List clusters."),
        "rm": LazyVerb(".everyday.stored", "rm", "Remove the data of stopped clusters."),
    },
    "Cause faults and change members": {
        "node": LazyVerb(".inject.nodes", "node", "Kill, stop, start, add or replace nodes, or move the leader."),
        "net": LazyVerb(".inject.faults", "net", "Cut or disturb the links between nodes."),
        "disk": LazyVerb(".inject.faults", "disk", "Cause disk faults on nodes."),
        "clock": LazyVerb(".inject.faults", "clock", "Make the clocks of nodes wrong."),
        "file": LazyVerb(".inject.faults", "file", "Damage the files of nodes for a while."),
        "client": LazyVerb(".inject.faults", "client", "Cause faults for clients of etcd and Kafka."),
        "faults": LazyVerb(".inject.faults", "faults", "Show the faults, and what they did."),
        "leader": LazyVerb(".inject.leader", "leader", "Show the leader, and why it was elected."),
    },
    "Distributed logs and SQL": {
        "dlog": LazyVerb(".streams.dlog", "dlog", "Write and read distributed logs."),
        "sql": LazyVerb(".streams.analytics", "sql", "Query logs with SQL."),
        "archive": LazyVerb(".streams.analytics", "archive_group", "Move the records of logs into Parquet files."),
        "view": LazyVerb(".streams.analytics", "view_group", "Keep queries of logs up to date."),
    },
    "Test and measure": {
        "test": LazyVerb(".testing.scenarios", "test", "Run fault scenarios and check the results."),
        "run": LazyVerb(".testing.run", "run", "Test any client of etcd or Kafka under faults."),
        "crash-test": LazyVerb(".testing.crash", "crash_test", "Try power cuts, a full disk and errors on any program."),
        "check": LazyVerb(".testing.check", "check", "Check a history of requests, or a cluster's files."),
        "sim": LazyVerb(".testing.sim", "sim", "Run simulated clusters, one per seed."),
        "load": LazyVerb(".testing.load", "load", "Write and read under load; measure the speed."),
        "tune": LazyVerb(".inject.tune", "tune", "Change the load, sync policy or size of a running cluster."),
        "bench": LazyVerb(".measure.bench", "bench", "Measure the speed of raftdeck on this machine."),
        "claims": LazyVerb(".measure.claims", "claims_command", "Show which claims of the source documents hold."),
    },
    "Learn and replay": {
        "lesson": LazyVerb(".learn.lesson", "lesson_command", "Take a course: predict, and then measure."),
        "messages": LazyVerb(".learn.messages", "messages", "Print the messages between the nodes."),
        "replay": LazyVerb(".learn.recordings", "replay", "Print the events of a recorded cluster."),
        "runs": LazyVerb(".learn.recordings", "runs", "List, show and prune recordings."),
        "mark": LazyVerb(".learn.recordings", "mark", "Add a note to a cluster's recording."),
        "export": LazyVerb(".learn.export", "export", "Write a recording as JSON, an asciicast or an SVG."),
    },
    "Connect other tools": {
        "endpoints": LazyVerb(".connect.endpoints", "endpoints", "Print the addresses for etcd's or Kafka's clients."),
        "metrics": LazyVerb(".connect.metrics", "metrics", "Print metrics in Prometheus's format."),
        "serve": LazyVerb(".connect.serve", "serve", "Show the dashboard in a browser."),
    },
    "Back up, inspect and repair": {
        "snapshot": LazyVerb(".repair.snapshot", "snapshot", "Save a cluster to a file, and restore it."),
        "recover": LazyVerb(".repair.snapshot", "recover", "Rebuild a cluster that lost its majority (unsafe)."),
        "wal": LazyVerb(".repair.wal", "wal", "Print, check, convert or repair a log on disk."),
        "ledger": LazyVerb(".repair.ledger", "ledger", "Print proofs from the ledger, or verify it."),
    },
    "Set up and get help": {
        "docs": LazyVerb(".setup.docs", "docs", "Show a page of the manual."),
        "doctor": LazyVerb(".setup.doctor", "doctor", "Check whether this machine can run clusters."),
        "config": LazyVerb(".setup.config", "config", "Show settings and where they come from."),
        "completion": LazyVerb(".setup.completion", "completion", "Print the Tab completion for bash, zsh or fish."),
        "bundle": LazyVerb(".setup.bundle", "bundle", "Write one archive for a bug report."),
    },
}  # fmt: skip
VERBS: Final[dict[str, LazyVerb]] = {
    name: found._replace(section=title)
    for title, section in _SECTIONS.items()
    for name, found in section.items()
}
_EPILOG: Final = """\b
Times, sizes and counts take units: 2s, 10MiB, 10k.
Every verb has --help, with examples. To begin: raftdeck demo"""


def _version(ctx: click.Context, _: click.Parameter, value: bool) -> None:
    """Print the version and exit if `--version` is given, except while click parses for Tab completion."""
    if value and not ctx.resilient_parsing:
        from importlib.metadata import version

        click.echo(f"raftdeck {version('raftdeck')}")
        ctx.exit()


def _describe_installation(ctx: click.Context, _: click.Parameter, value: bool) -> None:
    """Answer another installation that looks for the libraries of its gateways, and exit."""
    if value and not ctx.resilient_parsing:
        import msgspec

        from cluster.emulator.supervisor.children.description import describe

        click.echo(msgspec.json.encode(describe()))
        ctx.exit()


@click.group("raftdeck", cls=LazyGroup, verbs=VERBS, context_settings=CONTEXT, epilog=_EPILOG)
@click.option("--debug", is_flag=True, help="Print the traceback of an error.")
@click.option(
    "--config",
    type=click.Path(path_type=Path),
    envvar="RAFTDECK_CONFIG",
    metavar="FILE",
    help="Settings file [~/.config/raftdeck/config.toml].",
)
@click.option(
    "--version",
    is_flag=True,
    expose_value=False,
    is_eager=True,
    callback=_version,
    help="Print the version.",
)
@click.option(
    "--describe-installation",
    is_flag=True,
    hidden=True,
    expose_value=False,
    is_eager=True,
    callback=_describe_installation,
)
@click.pass_obj
def raftdeck(state: State, debug: bool, config: Path | None) -> None:
    """A real Raft cluster on one desk."""
    state.debug = state.debug or debug
    state.config = config


def main(arguments: list[str] | None = None) -> int:
    """Run `raftdeck`; return its exit code (`cluster.common.exits`)."""
    return run(raftdeck, arguments)


if __name__ == "__main__":
    sys.exit(main())
