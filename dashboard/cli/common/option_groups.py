"""The groups of options in the long help of a verb (a subcommand). The command reference uses the same groups."""

from collections.abc import Mapping
from typing import Final

import click

LONG: Final = 12
"""A verb with this many options of its own needs a row in `GROUPS`."""
COMMON: Final = "Common options"
OTHER: Final = "Other options"
"""Takes what no group names."""

_PORTS: Final = {
    "Gateways for other programs": "--etcd --etcd-port --kafka --kafka-port --kafka-partitions --kafka-dead-brokers"
    " --realistic --failover-ms --strict --registry --registry-port --flight --flight-port",
}
_HARDWARE: Final = {
    "Emulated hardware": "--hardware --disk --nic --regions --round-trips --client-region",
}
_NODES: Final = {
    "Raft": "--groups --dlog-groups --heartbeat-ms --election-ms-min --election-ms-max --pre-vote --preferred-leader"
    " --append-batches --hold",
    "Storage": "--engine --wal --compression --retain-bytes --retain-s --history-bytes --recovery --segment-bytes"
    " --fill-step-bytes --prepare",
    "Several hosts": "--on --tcp-port",
}
_SERVER: Final = {
    "A real server": "--server --server-arg --property --network --client --client-option --client-python --client-timeout",
}
_FAULTS: Final = "--nemesis-on --nemesis-peer --nemesis-interval"
_OUTPUT: Final = "--log-stderr --log-net-send --log-net-recv"
_REQUESTS: Final = {
    "The workload": "--rate --concurrency --topology --consistency-models --key-count --max-txn-length"
    " --max-writes-per-key --retries --availability --settle",
}
_SIMULATED: Final = {
    "Your own node": "--bin --workload --nodes --nemesis --clock-drift --majority --ordered-links",
    **_REQUESTS,
}

GROUPS: Final[Mapping[str, Mapping[str, str]]] = {
    "up": {
        COMMON: "--nodes --detach --name --data --slow --power-loss --open-to",
        **_HARDWARE,
        **_PORTS,
        **_SERVER,
        "Your own node": "--bin --workload --rate --latency --latency-dist",
        "What is recorded": "--record --metrics --archive --telemetry",
        **_NODES,
    },
    "config show": {
        COMMON: "--cluster --nodes --name --data --slow --open-to",
        **_HARDWARE,
        **_PORTS,
        **_NODES,
    },
    "test": {
        COMMON: "--list --nodes --seconds --workload --seed --repeat --jobs --simulated",
        "Random faults": f"--nemesis {_FAULTS}",
        **_SERVER,
        "Your own node": f"--bin --latency --latency-dist {_OUTPUT}",
        **_REQUESTS,
        "Where it runs": "--cluster --engine --on --open-to",
        **_HARDWARE,
        "Results": "--out --junit --json --search --shrink --shrink-seconds",
    },
    "run": {
        COMMON: "--etcd --kafka --explore --nemesis --nodes --timeout --seed --repeat",
        "With --explore": "--setup --until --copies --check --without --fault --keep-going",
        "Faults": f"{_FAULTS} --scenario --seconds",
        "The gateways": "--realistic --failover-ms --strict --registry --kafka-partitions --kafka-dead-brokers --engine --open-to",
        **_SERVER,
        **_HARDWARE,
        "Results": "--out --junit --json",
    },
    "tune": {
        COMMON: "--load --sync --nodes --value-bytes --rate",
        "The load": "--writers --arrivals --client-batching --load-regions --read-percent --read-mode --load-type --partitions --write-quorum --copysets --coordinator",
        "Raft": "--heartbeat-ms --election-ms-min --election-ms-max --stretch --kept-bytes --leader-region",
        "The disk": "--batch --wait-ms --commit-delay-ms --sync-ms --compression --engine --power-loss --wal",
        **_HARDWARE,
        "A sweep": "--sweep --rounds --svg",
        "Confirmations": "--unsafe --restart",
    },
    "load": {
        COMMON: "--seconds --ops --rate --outstanding",
        "The requests": "--reads --mode --keys --value-bytes --input --bulk --timeout",
    },
    "sim run": {
        COMMON: "--seeds --seed --profile --jobs --fail-fast",
        "A campaign": "--out --no-shrink --resume --corpus --crash-points --on",
        **_SIMULATED,
    },
    "sim replay": {
        COMMON: "--profile --without --crash-points",
        **_SIMULATED,
        "Debugging": f"{_OUTPUT} --debugger --attach",
    },
    "sim minimise": {COMMON: "--out --jobs", **_SIMULATED},
    "sim watch": {COMMON: "--profile --record", **_SIMULATED},
    "dlog create": {
        COMMON: "--partitions --copies --write-quorum --read-quorum",
        "Where records are stored": "--nodes --copysets --block --scatter --coordinate",
        "What is kept": "--retain-s --retain-bytes --compact",
    },
    "view create": {
        COMMON: "--sql --column",
        "Without SQL": "--from --window --every --session --join --within --by --aggregate",
        "Records out of order": "--lateness --ahead",
    },
    "export": {
        "What to write": "--svg --cast --jsonl --scenario",
        "The time": "--at --until --hz --idle-time-limit",
        "The look": "--size --group --light --mono --ascii --plain",
    },
    "bench replication": {
        COMMON: "--quick --only --peers --html",
        "What is measured": "--nodes --value-bytes --outstanding --rounds --seconds",
        "On emulated hardware": "--row --duration",
    },
}
"""For each verb, the titles of its groups with their flags. A shared group may name flags that one verb lacks."""


def is_everywhere(option: click.Option) -> bool:
    """Tell whether this is an option that every verb has. The help lists such options last."""
    return option.opts[-1] in ("--debug", "--help")


def grouped(path: str, context: click.Context) -> dict[str, list[click.Option]]:
    """Return a verb's visible options by the title of their group, in the order of its help.

    `path` names the verb, as in "sim run". Options that `GROUPS` does not name form a last group.
    """
    parameters = context.command.get_params(context)
    visible = [
        option for option in parameters if isinstance(option, click.Option) and not option.hidden
    ]
    ungrouped = sorted(visible, key=is_everywhere)  # --debug and --help go last
    groups = {}
    for title, flags in GROUPS.get(path, {}).items():
        members = [option for flag in flags.split() for option in ungrouped if flag in option.opts]
        groups[title] = members
        ungrouped = [option for option in ungrouped if option not in members]
    last_title = OTHER if groups else "Options"
    groups[last_title] = ungrouped
    return {title: members for title, members in groups.items() if members}
