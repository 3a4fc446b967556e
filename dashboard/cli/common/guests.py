"""The options of `raftdeck test` and `raftdeck up` for a user's own nodes. They have Maelstrom's names."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, get_args

import click
from msgspec.structs import replace

from cluster.chaos.kinds import OF_LINKS, SECONDS_MAX, GuestKind, LatencyDist, NemesisKind
from cluster.chaos.workloads import GUEST_WORKLOADS
from cluster.chaos.workloads.catalog import short_name
from cluster.system.exits import UsageError
from cluster.system.suggestions import choices
from dashboard.cli.common.options import all_of
from dashboard.cli.common.output import note
from dashboard.cli.common.spellings import NODE_ARGUMENTS
from node.config import GUESTS_MAX

if TYPE_CHECKING:
    from cluster.chaos.scenario import Scenario
    from cluster.supervisor.children.processes import NodeProgram


CLIENTS_MAX: Final = 256
_NAME: Final = r"[A-Za-z][\w.-]*"
_LOGS: Final = ("stderr", "net-send", "net-recv")
_KEYS: Final = {
    "cluster": ("latency_ms", "latency_dist"),
    "workload": ("topology", "consistency_models", "key_count", "max_txn_length", "max_writes_per_key", "retries", "settle_s", "timeout_s"),
    "invariants": ("availability_min",),
    "nemesis": ("faults", "interval_s", "nemesis_on", "nemesis_peer"),
}  # fmt: skip
"""By table of a scenario, the keys that an option of the same name replaces."""
_NEED_BIN: Final = (
    *_KEYS["cluster"], *_KEYS["workload"], *_KEYS["invariants"], "workload",
    "log_stderr", "log_net_send", "log_net_recv",
)  # fmt: skip


_NEED_BIN_OR_CLIENT: Final = {*_KEYS["workload"], *_KEYS["invariants"], "workload"} - {"retries"}


def read_concurrency(_: click.Context, __: click.Parameter, text: str | None) -> str | None:
    """Check `--concurrency`: a number, or a number for each node such as 2n."""
    with contextlib.suppress(ValueError):
        if text is None or int(text.removesuffix("n")) >= 1:
            return text
    raise click.BadParameter(
        f"{text!r} is not a positive integer, or a number per node such as 2n."
    )


def read_nodes(ctx: click.Context, option: click.Parameter, texts: Sequence[str]) -> int | None:
    """Return the number of nodes. As in Maelstrom, they can be named instead, and a number wins."""
    lists = [text for text in texts if re.fullmatch(rf"{_NAME}(, *{_NAME})*", text)]
    names = [name.strip() for text in lists for name in text.split(",")]
    numbers = [text for text in texts if text not in lists]
    if len(names) == 1 and names[0].isalpha():  # more likely a number in words
        numbers += names
    if len(set(names)) < len(names):
        raise click.BadParameter(f"{','.join(names)} names a node twice.")
    if not texts:
        return None
    given: Any = numbers[-1] if numbers else len(names)
    count: int = click.IntRange(1, GUESTS_MAX).convert(given, option, ctx)
    if names and not ctx.resilient_parsing:
        note(f"the cluster has {count} node{'s' * (count > 1)}; raftdeck chooses the names")
    return count


def _words(_: click.Context, __: click.Parameter, text: str | None) -> tuple[str, ...] | None:
    return None if text is None else tuple(text.replace(",", " ").split())


def _nemeses(ctx: click.Context, option: click.Parameter, text: str | None) -> object:
    words = _words(ctx, option, text)
    for word in words or ():
        if word not in (*get_args(NemesisKind), "none"):
            raise click.BadParameter(f"there is no {word!r}{choices(word, get_args(NemesisKind))}")
    return words and tuple(word for word in words if word != "none")


def _share(_: click.Context, __: click.Parameter, text: str | None) -> float | None:
    if text is None:
        return None
    if text == "total":
        return 1.0
    if not re.fullmatch(r"[01]|0?\.[0-9]+|1\.0+", text):
        raise click.BadParameter(f"{text!r} is neither 'total' nor a fraction from 0 to 1.")
    return float(text)


program_options: Final = all_of(
    click.option("--bin", "program", type=click.Path(), metavar="FILE", help="Run this program as each node. Arguments after -- go to it. [raftdeck's own node]"),
    click.option("--latency", "latency_ms", type=click.IntRange(0, 60_000), metavar="MS", help="With --bin: the mean delay of a message between nodes. [0]"),
    click.option("--latency-dist", type=click.Choice(get_args(LatencyDist)), help="With --bin: how that delay varies. [constant]"),
)  # fmt: skip
workload_option: Final = all_of(
    click.option("--workload", "-w", type=click.Choice(get_args(GuestKind)), help="With --bin: send these requests, which are not judged. With --client: the requests of the knob `load`. [none; by the methods of the client]"),
    click.option("--rate", "workload_rate", type=click.IntRange(1, 1_000_000), metavar="N", help="With --workload: operations per second. [10]"),
)  # fmt: skip
nemesis_option: Final = all_of(
    click.option("--nemesis", "faults", callback=_nemeses, metavar="LIST", help=f"Faults that begin and end at random, mostly at the leader, separated by commas: {', '.join(get_args(NemesisKind))}. [none]"),
    click.option("--nemesis-on", metavar="SELECTOR", help="The nodes that these faults strike, such as app:leader or etcd:random. [drawn]"),
    click.option("--nemesis-peer", metavar="SELECTOR", help="Let the faults of links strike only the links with these nodes, such as etcd:all. [all]"),
)  # fmt: skip
test_options: Final = all_of(
    nemesis_option,
    click.option("--nemesis-interval", "interval_s", type=click.FloatRange(0.1, SECONDS_MAX), metavar="S", help="Mean time until such a fault begins or ends. [10]"),
    click.option("--topology", metavar="SHAPE", help="With broadcast: grid, line, total, tree, tree2, tree3 or tree4. [grid]"),
    click.option("--availability", "availability_min", callback=_share, metavar="total|SHARE", help="With --bin or --client: the share of the operations that must be served. [not checked]"),
    click.option("--consistency-models", callback=_words, metavar="LIST", help="With txn-…: what transactions must satisfy, separated by commas. [strict-serializable]"),
    click.option("--key-count", type=click.IntRange(1), metavar="N", help="With lin-kv, kafka and txn-…: the keys in use at one time."),
    click.option("--max-txn-length", type=click.IntRange(1), metavar="N", help="With txn-…: the maximum number of operations in a transaction. [4]"),
    click.option("--max-writes-per-key", type=click.IntRange(1), metavar="N", help="With kafka and txn-…: the writes to a key before a new one replaces it. [16]"),
    click.option("--retries", is_flag=True, default=None, help="With --bin and lin-kv: clients send requests again, and each must take effect once."),
    click.option("--settle", "settle_s", type=click.FloatRange(0, 600), metavar="S", help="With --bin or --client: the time that the nodes get to converge or recover after the last fault. [10]"),
    click.option("--log-stderr", is_flag=True, help="With --bin: show what the nodes print on stderr."),
    click.option("--log-net-send", is_flag=True, help="With --bin: show messages as they are sent."),
    click.option("--log-net-recv", is_flag=True, help="With --bin: show messages as they arrive."),
)  # fmt: skip


def command_of(given: Mapping[str, Any], *, has_client: bool = False) -> list[str] | None:
    """Return the program of `--bin` with its arguments; None without `--bin`. Raises `UsageError`."""
    context = click.get_current_context()
    if given["program"] is not None:
        return [given["program"], *context.meta.get(NODE_ARGUMENTS, ())]
    for option in context.command.params:
        value = given.get(option.name or "")
        if option.name in _NEED_BIN and value is not None and value is not False:
            if option.name not in _NEED_BIN_OR_CLIENT:
                raise UsageError(f"{option.opts[0]} is for your own node; name it with --bin")
            if not has_client:
                raise UsageError(
                    f"{option.opts[0]} is for your own node; name it with --bin."
                    " For a real server, name your client with --client"
                )
    return None


def misplaced(program: str, word: str, read_as: str) -> str:
    """Return the remedy for a word that was probably meant for the program, as in `--bin python3 my_node.py`."""
    words = shlex.join(["--bin", program, "--", word])
    return f"{word} was read as {read_as}. To pass it to your program, end the line with: {words}"


def logged(given: Mapping[str, Any]) -> list[str]:
    """Return what the `--log-…` flags ask for."""
    return [name for name in _LOGS if given[f"log_{name.replace('-', '_')}"]]


def take_program(settings: dict[str, Any]) -> NodeProgram | None:
    """Replace `--bin` among the settings of `up` by what a `ClusterSpec` takes. Raises `UsageError`."""
    if settings["workload_rate"] and not settings["workload"]:
        raise UsageError("--rate sets the rate of a workload; name one with --bin and --workload")
    command = command_of(settings)
    del settings["program"]
    if command is None:
        return None
    from cluster.supervisor.children.processes import NodeProgram

    if "." in (name := settings["name"] or "") and os.path.isfile(name):
        raise UsageError(misplaced(command[0], name, "the name of the cluster"))
    settings |= {"guests": True, "workload": settings["workload"] or ""}
    return NodeProgram.of_guest(command)


def scenario_of_flags(given: Mapping[str, Any]) -> Scenario:
    """Return the scenario of `test --bin` without a file. The defaults are Maelstrom's."""
    from cluster.chaos.scenario import Scenario, Traffic

    kind: Any = given["kind"] or "lin-kv"
    nodes = given["size"] or 5
    if kind not in GUEST_WORKLOADS:
        raise UsageError(
            f"the workload {kind} needs raftdeck's own nodes{choices(kind, get_args(GuestKind))}"
        )
    rate = 5 if given["rate"] is None else given["rate"]
    scenario = Scenario(
        title=f"{given['program']} on {nodes} node{'s' * (nodes > 1)}",
        name=short_name(kind),
        seconds=given["length"] or 60,
        workload=Traffic(kind=kind, rate=rate, concurrency=nodes),
    )
    shape = replace(scenario.cluster, nodes=nodes, engine=given["engine"] or "memory")
    return with_flags(replace(scenario, cluster=shape), given)


def scenario_of_client(given: Mapping[str, Any]) -> Scenario:
    """Return the scenario of `test --client` without a file."""
    from cluster.chaos.plan import for_nodes
    from cluster.chaos.scenario import Scenario, ScenarioCluster
    from cluster.kinds.server.clients.scenarios import traffic_for

    server = given["real_nodes"].server
    nodes = given["size"] or server.size or 3
    traffic = traffic_for(given["real_nodes"], given["kind"], nodes)
    scenario = Scenario(
        title=f"{server.name} on {nodes} node{'s' * (nodes > 1)}, with your client",
        name=short_name(traffic.kind),
        seconds=given["length"] or 60,
        cluster=ScenarioCluster(nodes=nodes, server=server.name),
        workload=traffic if given["rate"] is None else replace(traffic, rate=given["rate"]),
    )
    return for_nodes(with_flags(scenario, given), given["real_nodes"])


def with_flags(scenario: Scenario, given: Mapping[str, Any]) -> Scenario:
    """Return a scenario with the options of this module and `--concurrency`. Raises `CommandError`."""
    from cluster.chaos.scenario import check, parse_command
    from cluster.faults.guests import refusal

    changes = {
        table: {key.removeprefix("nemesis_"): given[key] for key in keys if given[key] is not None}
        for table, keys in _KEYS.items()
    }
    nodes, omissions = scenario.cluster.nodes, []
    of_links = [one for one in given["faults"] or () if one in OF_LINKS]
    if scenario.has_guests and nodes == 1 and of_links:
        omissions.append(
            f"left out: the nemesis {','.join(of_links)}, because a single node has no link to cut"
        )
        changes["nemesis"]["faults"] = tuple(one for one in given["faults"] if one not in OF_LINKS)
    if text := given["concurrency"]:
        clients = int(text[:-1]) * nodes if text.endswith("n") else int(text)
        if clients > CLIENTS_MAX:
            raise UsageError(f"--concurrency {text}: at most {CLIENTS_MAX} clients are possible")
        changes["workload"]["concurrency"] = clients
    elif scenario.has_guests and given["size"]:
        changes["workload"]["concurrency"] = max(nodes, scenario.workload.concurrency)
    tables = {name: replace(getattr(scenario, name), **keys) for name, keys in changes.items()}
    mix = dict(scenario.mix)
    if scenario.has_guests:
        refused = [line for line in mix if refusal(parse_command(line).verb, scenario.kind)]
        mix = {line: weight for line, weight in mix.items() if line not in refused}
        if refused:
            omissions.append(
                f"left out of the mix, as they need raftdeck's own nodes: {', '.join(refused)}"
            )
    for text in omissions:
        note(text)
    scenario = replace(scenario, mix=mix, **tables).noting(*omissions)
    check(scenario)
    return scenario


def check_program(scenarios: Sequence[Scenario], command: Sequence[str] | None) -> None:
    """Raise `UsageError` unless the program can play every scenario, before any run begins."""
    from cluster.chaos.programs import program_for

    for scenario in scenarios:
        program_for(scenario, command)
