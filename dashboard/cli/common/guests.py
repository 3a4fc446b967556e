"""The options of `raftdeck test` and `raftdeck up` for a user's own nodes. They have Maelstrom's names.

A *guest* is such a node: the program that `--bin` names. `given` maps the parameters of a command to their values.
"""

import contextlib
import os
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import fields
from typing import TYPE_CHECKING, Any, Final, get_args

import click

from cluster.common.exits import UsageError
from cluster.common.scenario_terms import NEMESES, SECONDS_MAX, LatencyDist
from cluster.emulator.kind.protocol import OF_HARDWARE
from dashboard.cli.common.options import all_of
from dashboard.cli.common.output import note
from dashboard.cli.common.spellings import NODE_ARGUMENTS
from node.config import GUESTS_MAX

if TYPE_CHECKING:
    from cluster.emulator.supervisor.children.processes import NodeProgram
    from cluster.testing.chaos.plan.request import Overrides


_NAME: Final = r"[A-Za-z][\w.-]*"
_LOGS: Final = ("stderr", "net-send", "net-recv")
_OPTIONS: Final = {"nodes": "size", "seconds": "length", "on": "nemesis_on", "peer": "nemesis_peer"}
"""The fields of `Overrides` whose options have another name."""
_NEED_BIN_OR_CLIENT: Final = (
    "topology", "consistency_models", "key_count", "max_txn_length", "max_writes_per_key", "settle_s", "timeout_s",
    "availability_min", "workload",
)  # fmt: skip
_NEED_BIN: Final = (
    *_NEED_BIN_OR_CLIENT, "latency_ms", "latency_dist", "retries", "log_stderr", "log_net_send", "log_net_recv",
)  # fmt: skip


class _GuestWorkloads(click.Choice[str]):
    """The workloads for a user's nodes. They are listed at the first use, so that `up` alone loads no test code."""

    def __init__(self) -> None:
        super().__init__(())
        del self.choices  # so that `__getattr__` provides them

    def __getattr__(self, name: str) -> tuple[str, ...]:
        """Provide `choices`, and import the workloads only then."""
        if name != "choices":
            raise AttributeError(name)
        from cluster.testing.chaos.workloads import GUEST_WORKLOADS

        return tuple(GUEST_WORKLOADS)


def read_concurrency(_: click.Context, __: click.Parameter, text: str | None) -> str | None:
    """Check `--concurrency`: a number, or a number for each node such as 2n."""
    with contextlib.suppress(ValueError):
        if text is None or int(text.removesuffix("n")) >= 1:
            return text
    raise click.BadParameter(
        f"{text!r} is not a positive integer, or a number per node such as 2n."
    )


def read_nodes(ctx: click.Context, option: click.Parameter, texts: Sequence[str]) -> int | None:
    """Return the number of nodes from `--nodes`.

    As in Maelstrom, the option may list names instead, which are counted. A number takes precedence over names.
    """
    if not texts:
        return None
    name_lists = [text for text in texts if re.fullmatch(rf"{_NAME}(, *{_NAME})*", text)]
    names = [name.strip() for text in name_lists for name in text.split(",")]
    numbers = [text for text in texts if text not in name_lists]
    if len(names) == 1 and names[0].isalpha():  # probably "three", which is refused as a number
        numbers += names
    if len(set(names)) < len(names):
        raise click.BadParameter(f"{','.join(names)} names a node twice.")
    unchecked_count: Any = numbers[-1] if numbers else len(names)
    count: int = click.IntRange(1, GUESTS_MAX).convert(unchecked_count, option, ctx)
    if names and not ctx.resilient_parsing:
        noun = "nodes" if count > 1 else "node"
        note(f"the cluster has {count} {noun}; raftdeck chooses the names")
    return count


def _words(_: click.Context, __: click.Parameter, text: str | None) -> tuple[str, ...] | None:
    """Split the value of an option at commas and spaces."""
    return None if text is None else tuple(text.replace(",", " ").split())


def _nemeses(
    ctx: click.Context, option: click.Parameter, text: str | None
) -> tuple[str, ...] | None:
    """Return the faults in `--nemesis`; "none" gives an empty tuple.

    The names are checked later, with the test's plan, because the recipe of a server may declare more faults.
    """
    words = _words(ctx, option, text)
    if words is None:
        return None
    return tuple(word for word in words if word != "none")


def _share(_: click.Context, __: click.Parameter, text: str | None) -> float | None:
    """Parse `--availability`: a fraction from 0 to 1, or "total" for 1."""
    if text is None:
        return None
    if text == "total":
        return 1.0
    if not re.fullmatch(r"[01]|0?\.[0-9]+|1\.0+", text):
        raise click.BadParameter(f"{text!r} is neither 'total' nor a fraction from 0 to 1.")
    return float(text)


program_options: Final = all_of(
    click.option(
        "--bin",
        "program",
        type=click.Path(),
        metavar="FILE",
        help="Run this program as each node. Arguments after -- go to it. [raftdeck's own node]",
    ),
    click.option(
        "--latency",
        "latency_ms",
        type=click.IntRange(0, 60_000),
        metavar="MS",
        help="With --bin: the mean delay of a message between nodes. [0]",
    ),
    click.option(
        "--latency-dist",
        type=click.Choice(get_args(LatencyDist)),
        help="With --bin: how that delay varies. [constant]",
    ),
)
workload_option: Final = all_of(
    click.option(
        "--workload",
        "-w",
        type=_GuestWorkloads(),
        help="With --bin: send these requests, which are not checked. With --client: the requests of the knob `load`. [none; by the methods of the client]",
    ),
    click.option(
        "--rate",
        "workload_rate",
        type=click.IntRange(1, 1_000_000),
        metavar="N",
        help="With --workload: operations per second. [10]",
    ),
)
nemesis_option: Final = all_of(
    click.option(
        "--nemesis",
        "faults",
        callback=_nemeses,
        metavar="LIST",
        help=f"Faults that begin and end at random, mostly at the leader, separated by commas: {', '.join(NEMESES)}, or a fault that the recipe declares. [none]",
    ),
    click.option(
        "--nemesis-on",
        metavar="SELECTOR",
        help="The nodes that these faults affect, such as app:leader or etcd:random. [chosen at random]",
    ),
    click.option(
        "--nemesis-peer",
        metavar="SELECTOR",
        help="Let network faults affect only the links with these nodes, such as etcd:all. [all]",
    ),
)
test_options: Final = all_of(
    nemesis_option,
    click.option(
        "--nemesis-interval",
        "interval_s",
        type=click.FloatRange(0.1, SECONDS_MAX),
        metavar="S",
        help="Mean time until such a fault begins or ends. [10]",
    ),
    click.option(
        "--topology",
        metavar="SHAPE",
        help="With broadcast: grid, line, total, tree, tree2, tree3 or tree4. [grid]",
    ),
    click.option(
        "--availability",
        "availability_min",
        callback=_share,
        metavar="total|SHARE",
        help="With --bin or --client: the share of the operations that must be served. [not checked]",
    ),
    click.option(
        "--consistency-models",
        callback=_words,
        metavar="LIST",
        help="With txn-…: what transactions must satisfy, separated by commas. [strict-serializable]",
    ),
    click.option(
        "--key-count",
        type=click.IntRange(1),
        metavar="N",
        help="With lin-kv, kafka and txn-…: the keys in use at one time.",
    ),
    click.option(
        "--max-txn-length",
        type=click.IntRange(1),
        metavar="N",
        help="With txn-…: the maximum number of operations in a transaction. [4]",
    ),
    click.option(
        "--max-writes-per-key",
        type=click.IntRange(1),
        metavar="N",
        help="With kafka and txn-…: the writes to a key before a new one replaces it. [16]",
    ),
    click.option(
        "--retries",
        is_flag=True,
        default=None,
        help="With --bin and lin-kv: clients send requests again, and each must take effect once.",
    ),
    click.option(
        "--settle",
        "settle_s",
        type=click.FloatRange(0, 600),
        metavar="S",
        help="With --bin or --client: the time that the nodes get to converge or recover after the last fault. [10]",
    ),
    click.option(
        "--log-stderr", is_flag=True, help="With --bin: show what the nodes print on stderr."
    ),
    click.option(
        "--log-net-send", is_flag=True, help="With --bin: show messages as they are sent."
    ),
    click.option("--log-net-recv", is_flag=True, help="With --bin: show messages as they arrive."),
)


def command_of(given: Mapping[str, Any]) -> list[str] | None:
    """Return the program of `--bin` with its arguments; None without `--bin`.

    Raises `UsageError` if an option was given that needs a missing `--bin` or `--client`.
    """
    context = click.get_current_context()
    if given["program"] is not None:
        return [given["program"], *context.meta.get(NODE_ARGUMENTS, ())]
    for option in context.command.params:
        value = given.get(option.name or "")
        is_given = value is not None and value is not False
        if not is_given or option.name not in _NEED_BIN:
            continue
        error = f"{option.opts[0]} is for your own node; name it with --bin"
        if option.name not in _NEED_BIN_OR_CLIENT:
            raise UsageError(error)
        if given.get("client") is None:
            raise UsageError(f"{error}. For a real server, name your client with --client")
    return None


def misplaced(program: str, word: str, read_as: str) -> str:
    """Return the error for a word that was probably meant for the program, as in `--bin python3 my_node.py`.

    `read_as` says what raftdeck took the word for, such as "the name of the cluster".
    """
    words = shlex.join(["--bin", program, "--", word])
    return f"{word} was read as {read_as}. To pass it to your program, end the line with: {words}"


def logged(given: Mapping[str, Any]) -> list[str]:
    """Return the logs that the `--log-…` flags turn on, such as "stderr"."""
    return [name for name in _LOGS if given[f"log_{name.replace('-', '_')}"]]


def take_program(settings: dict[str, Any]) -> NodeProgram | None:
    """Remove `--bin` from the settings of `up`, and return its program; None without it.

    With a program, the settings are changed to describe a cluster of the user's own nodes. Raises `UsageError`.
    """
    if settings["workload_rate"] and not settings["workload"]:
        raise UsageError("--rate sets the rate of a workload; name one with --bin and --workload")
    command = command_of(settings)
    del settings["program"]
    if command is None:
        return None
    from cluster.emulator.supervisor.children.processes import NodeProgram

    name = settings["name"] or ""
    if "." in name and os.path.isfile(name):  # as in `--bin python3 my_node.py`
        raise UsageError(misplaced(command[0], name, "the name of the cluster"))
    settings |= {"guests": True, "workload": settings["workload"] or ""}
    return NodeProgram.of_guest(command)


def overrides_of(given: Mapping[str, Any]) -> Overrides:
    """Collect the command's options that override settings of a test scenario."""
    from cluster.testing.chaos.plan.request import Overrides

    values: dict[str, Any] = {}
    for field in fields(Overrides):
        if field.name in OF_HARDWARE:
            option = f"given_{field.name}"  # see `settings.hardware_options`
        else:
            option = _OPTIONS.get(field.name, field.name)
        values[field.name] = given.get(option)
    return Overrides(**values)
