"""`raftdeck node VERB SELECTOR`, made from `cluster.emulator.faults.table`."""

import os
import sys
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import Exit
from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.faults.apis import ERRORS, REQUESTS
from cluster.emulator.faults.options import OPTIONS, Options
from cluster.emulator.faults.outcome import outcome
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS, ACTIONS_BY_NAME, Action, Group
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.status.hosts import crowded_hosts
from cluster.emulator.status.selectors import describe_selectors
from dashboard.cli.common import completers, progress
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import Verb, verb, verb_group
from dashboard.cli.common.options import Decorator, all_of, cluster_option, json_option
from dashboard.cli.common.output import note, noting_interrupt, print_json
from dashboard.cli.inject.inside import execute
from node.config import NODES_MAX

if TYPE_CHECKING:
    from cluster.emulator.local import LocalCluster

NEWS_S: Final = 3.0
"""Without a terminal, a change of the members tells so often how far it is."""
_TO_CANCEL: Final = "To cancel adding a node: raftdeck node remove NODE"
_BY_API: Final = {
    "requests": {
        "for etcd, where a get is a Range": REQUESTS["etcd"],
        "for Kafka": REQUESTS["kafka"],
    },
    "error": {"for etcd": ERRORS["etcd"], "for Kafka": ERRORS["kafka"]},
}
"""The options whose words the help lists for each API."""


def group_of(name: Group, help: str) -> click.Group:
    """Make the commands of all verbs of a group."""
    actions = [action for action in ACTIONS if action.group == name]
    group = verb_group(name, example=actions[0].example, help=help)(lambda: None)
    for action in actions:
        group.add_command(_command(action))
    return group


def _command(action: Action) -> Verb:
    """Make the verb of an action."""
    usual: dict[str, Any] = {"default": "all"} if action.word == "heal" else {}

    @click.argument("selector", shell_complete=completers.selectors, **usual)
    @all_of(*(_parameter(action, name) for name in action.options))
    @click.option("--seed", type=int, metavar="N", help="Seed for every random choice.")
    @cluster_option
    @json_option
    def act(
        selector: str, seed: int | None, cluster: str | None, as_json: bool, **given: str | None
    ) -> None:
        options = action.checked({name: text for name, text in given.items() if text is not None})
        found = attach(cluster)
        seed = _seed_of_run(found) if seed is None else seed
        result = _carried_out(
            found, action, options, lambda own: own.act(action.name, selector, seed=seed, **options)
        )
        print_result(result, found.spec.names, as_json=as_json)
        if action.name == "heal" and found.spec.declared and _has_failed_end(found, result):
            sys.exit(int(Exit.UNKNOWN))
        if action.name == DECLARED:
            if any(one.has_end for one in found.spec.declared if one.name == options["name"]):
                _note_terms(action, options)
        elif action.group != "disk":  # disks tell their own
            _note_terms(action, {**action.implied(options), **options})
        elif action.undone_by == "start" and "for_ms" not in options:
            note(f"to start again: raftdeck node start {found.spec.names.join(result.nodes)}")

    act.__doc__ = explain(action)
    return verb(action.word, example=action.example)(act)


def _carried_out[T](
    cluster: LocalCluster, action: Action, options: Options, act: Callable[[LocalCluster], T]
) -> T:
    """Run a verb with its progress, and say what happens after Ctrl-C."""
    if action.name in ("remove", "replace", "promote"):
        return with_news(cluster, act)
    if options.get("rolling"):
        from dashboard.cli.inject.following import follow_roll

        return follow_roll(cluster, act, progress.step, note)
    undoing = ACTIONS_BY_NAME.get(action.undone_by or "")
    undo = f"; to undo it: raftdeck {undoing.command} NODE" if undoing else ""
    with noting_interrupt(f"the supervisor completes {action.command}; see: raftdeck status{undo}"):
        return act(cluster)


def _has_failed_end(cluster: LocalCluster, healed: ActionResult) -> bool:
    """Tell whether a step of a declared fault that this heal has ended has failed. The notes name the step."""
    ended = (fault for fault in cluster.faults() if str(fault) in healed.notes)
    return any(fault.action == DECLARED and fault.doubt for fault in ended)


def _seed_of_run(cluster: LocalCluster) -> int | None:
    """Inside `raftdeck run`, draw the seed of the next fault from that of the run."""
    if not (text := os.environ.get("RAFTDECK_SEED")):
        return None
    latest = max((fault.number for fault in cluster.faults()), default=0)
    return Random(f"{text}/{latest}").randrange(1 << 32)


def _note_terms(action: Action, given: Options) -> None:
    """Tell the numbers of a fault, when it ends, and where its proof is."""
    if numbers := _numbers(action, given):
        note(f"with {', '.join(numbers)}")
    lasts = given.get("for_ms", action.options.get("for_ms"))
    if not lasts or not action.reversible:
        return
    when = f"in {int(lasts) / 1000:g} s; to see its effect: raftdeck faults"
    if times := given.get("times"):  # it is over as soon as it has a proof
        note(f"it ends after {times} request{('s' if times != 1 else '')}, or {when} --all")
    else:
        note(f"it ends by itself {when}")


def _numbers(action: Action, given: Options) -> list[str]:
    """Return the numbers of a fault with their units, because a bare `--by 50` means seconds."""
    found = []
    for name, default in action.options.items():
        option, value = OPTIONS[name], given.get(name, default)
        if (
            option.kind in ("TIME", "N")
            and value is not None
            and name not in ("for_ms", "how_many")
        ):
            unit = {"count": "", "%": "%"}.get(option.unit, f" {option.unit}")
            found.append(f"{option.flag} {option.show(value)}{unit}")
    return found


def _parameter(action: Action, name: str) -> Decorator:
    option, default = OPTIONS[name], action.options[name]
    if name in action.arguments:
        return click.argument(name, metavar=option.flag)
    if option.kind == "FLAG":
        return click.option(option.flag, name, is_flag=True, default=None, help=option.help)
    words = f" One of: {', '.join(option.words)}." if option.words and name not in _BY_API else ""
    shown = "" if default is None else f" [{option.show(default)}]"
    return click.option(option.flag, name, metavar=option.kind, help=option.help + words + shown)


def with_news[T](cluster: LocalCluster, change: Callable[[LocalCluster], T]) -> T:
    """Run a change of the members, and tell how far it is. The change goes on if this is interrupted."""
    from cluster.emulator.status.tables import headline, obstacles
    from dashboard.cli.inject.following import follow

    hint = f"\nThe change continues if you press Ctrl-C. {_TO_CANCEL}"

    def look() -> None:
        nonlocal hint
        frame = cluster.frame()
        progress.step("; ".join(obstacles(frame)) or headline(frame))
        if not progress.is_shown():
            note("; ".join([headline(frame), *obstacles(frame)]) + hint)
            hint = ""

    with noting_interrupt(f"The change continues. {_TO_CANCEL}"):
        return follow(cluster, change, look, progress.SILENT_S if progress.is_shown() else NEWS_S)


def explain(action: Action) -> str:
    """Return the help of an action's verb."""
    undoing = ACTIONS_BY_NAME.get(action.undone_by or "")
    undo = f" Undone by: {undoing.word}." if undoing else ""
    selectors = describe_selectors().replace("\n", "\n  ")
    lists = [
        (f"{OPTIONS[name].flag} {heading}", words)
        for name in action.options
        if (name in action.arguments and OPTIONS[name].words) or name in _BY_API
        for heading, words in _BY_API.get(name, {"is one of": OPTIONS[name].words}).items()
    ]
    arguments = "".join(f"\n\n{heading}: {', '.join(words)}" for heading, words in lists)
    if action.name == DECLARED:
        arguments += f"\n\nNAME: {OPTIONS['name'].help}"
    return (
        f"{action.help}{undo}{arguments}\n\n"
        "\b\n"
        "SELECTOR, or several separated by commas:\n"
        f"  {selectors}"
    )


def print_result(result: ActionResult, names: NodeNames = NUMBERED, *, as_json: bool) -> None:
    """Print what a verb did: the states on stdout, the rest on stderr."""
    if as_json:
        print_json(result.encode())
    else:
        click.echo(outcome(result, names))
    for text in result.notes:
        note(text)


node = group_of(
    "node",
    "Kill, stop, start, pause or slow down nodes; add, promote, remove or replace them; let one lead.",
)


@verb(
    "add",
    example="raftdeck node add\nraftdeck node add 2\nraftdeck node add --learner --region asia",
)
@click.argument("count", type=click.IntRange(1, NODES_MAX), default=1)
@click.option(
    "--learner", is_flag=True, help="They serve reads, and do not vote until: node promote."
)
@click.option(
    "--region", default="", metavar="NAME", help="Their region. [the one furthest below its share]"
)
@click.option("--logs", default="protect", metavar="WORD", help=OPTIONS["logs"].help)
@cluster_option
@json_option
def add(count: int, cluster: str | None, as_json: bool, **options: Any) -> None:
    """Add COUNT new nodes to a cluster [1]. They receive the data before they vote."""
    found = attach(cluster)
    added = with_news(found, lambda own: own.add_nodes(count, **options))
    if as_json:
        print_json({"schema": "raftdeck.members/1", "added": list(added)})
    else:
        click.echo("add: " + ", ".join(f"{NUMBERED(node)} running" for node in added))
    for line in crowded_hosts(found.frame()):
        note(f"WARNING: {line}")


node.add_command(add)
node.add_command(execute)
