"""`raftdeck node VERB SELECTOR`, and the builder of all fault commands.

An action is a row of `cluster.emulator.faults.table`, and a verb is the click command that is built from it. A selector
names nodes, as in `n2` or `leader`. A declared fault is one that a server's recipe defines (`node fault`).
"""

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
"""Without a terminal, a membership change prints its progress at this interval."""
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
    """Build the command `raftdeck NAME`, with a verb for each action of that group."""
    actions = [action for action in ACTIONS if action.group == name]
    group = verb_group(name, example=actions[0].example, help=help)(lambda: None)
    for action in actions:
        group.add_command(_command(action))
    return group


def _command(action: Action) -> Verb:
    """Build the click command that runs an action on the selected nodes, and prints the result and hints."""
    selector_default: dict[str, Any] = {"default": "all"} if action.word == "heal" else {}

    @click.argument("selector", shell_complete=completers.selectors, **selector_default)
    @all_of(*(_parameter(action, name) for name in action.options))
    @click.option("--seed", type=int, metavar="N", help="Seed for every random choice.")
    @cluster_option
    @json_option
    def act(
        selector: str, seed: int | None, cluster: str | None, as_json: bool, **given: str | None
    ) -> None:
        options = action.checked({name: text for name, text in given.items() if text is not None})
        attached = attach(cluster)
        seed = _seed_of_run(attached) if seed is None else seed
        result = _carried_out(
            attached,
            action,
            options,
            lambda own: own.act(action.name, selector, seed=seed, **options),
        )
        print_result(result, attached.spec.names, as_json=as_json)
        if action.name == "heal" and attached.spec.declared and _has_failed_end(attached, result):
            sys.exit(int(Exit.UNKNOWN))
        if action.name == DECLARED:
            if any(
                declared.has_end
                for declared in attached.spec.declared
                if declared.name == options["name"]
            ):
                _note_terms(action, options)
        elif action.group != "disk":  # the result's notes already describe a disk fault
            _note_terms(action, {**action.implied(options), **options})
        elif action.undone_by == "start" and "for_ms" not in options:
            # This disk fault has ended the nodes, and without --for nothing restarts them.
            note(f"to start again: raftdeck node start {attached.spec.names.join(result.nodes)}")

    act.__doc__ = explain(action)
    return verb(action.word, example=action.example)(act)


def _carried_out[T](
    cluster: LocalCluster, action: Action, options: Options, act: Callable[[LocalCluster], T]
) -> T:
    """Call `act` and return its result. Show the progress of a long action, and say what happens after Ctrl-C."""
    if action.name in ("remove", "replace", "promote"):  # membership changes
        return with_news(cluster, act)
    if options.get("rolling"):
        from dashboard.cli.inject.following import follow_roll

        return follow_roll(cluster, act, progress.step, note)
    undoing = ACTIONS_BY_NAME.get(action.undone_by or "")
    undo = f"; to undo it: raftdeck {undoing.command} NODE" if undoing else ""
    with noting_interrupt(f"the supervisor completes {action.command}; see: raftdeck status{undo}"):
        return act(cluster)


def _has_failed_end(cluster: LocalCluster, healed: ActionResult) -> bool:
    """Tell whether `node heal` has ended a declared fault in which one of the recipe's steps failed.

    The notes of `healed` list the faults that it ended. A fault's `doubt` names the failed step.
    """
    ended = (fault for fault in cluster.faults() if str(fault) in healed.notes)
    return any(fault.action == DECLARED and fault.doubt for fault in ended)


def _seed_of_run(cluster: LocalCluster) -> int | None:
    """Return a repeatable seed for the next fault inside `raftdeck run`; None outside it.

    It is derived from the run's seed and the number of the latest fault, so that each fault gets another one.
    """
    if not (run_seed := os.environ.get("RAFTDECK_SEED")):
        return None
    latest = max((fault.number for fault in cluster.faults()), default=0)
    return Random(f"{run_seed}/{latest}").randrange(1 << 32)


def _note_terms(action: Action, given: Options) -> None:
    """Print a fault's numeric options, when the fault ends by itself, and the command that shows its effect."""
    if numbers := _numbers(action, given):
        note(f"with {', '.join(numbers)}")
    duration_ms = given.get("for_ms", action.options.get("for_ms"))
    if not duration_ms or not action.reversible:
        return
    when = f"in {int(duration_ms) / 1000:g} s; to see its effect: raftdeck faults"
    if times := given.get("times"):
        # Such a fault ends once it has hit its requests, and only --all lists ended faults.
        note(f"it ends after {times} request{('s' if times != 1 else '')}, or {when} --all")
    else:
        note(f"it ends by itself {when}")


def _numbers(action: Action, given: Options) -> list[str]:
    """Return a fault's numeric options with their units, so that the user sees that a bare `--by 50` means seconds.

    Two are reported elsewhere: `_note_terms` prints `for_ms`, and the result lists the messages of `how_many`.
    """
    texts = []
    for name, default in action.options.items():
        option, value = OPTIONS[name], given.get(name, default)
        if (
            option.kind in ("TIME", "N")
            and value is not None
            and name not in ("for_ms", "how_many")
        ):
            unit = {"count": "", "%": "%"}.get(option.unit, f" {option.unit}")
            texts.append(f"{option.flag} {option.show(value)}{unit}")
    return texts


def _parameter(action: Action, name: str) -> Decorator:
    """Return the click argument or option for one of an action's options."""
    option, default = OPTIONS[name], action.options[name]
    if name in action.arguments:
        return click.argument(name, metavar=option.flag)
    if option.kind == "FLAG":
        return click.option(option.flag, name, is_flag=True, default=None, help=option.help)
    # `explain` lists the values of the options in `_BY_API`, separately for each API.
    choices_help = (
        f" One of: {', '.join(option.words)}." if option.words and name not in _BY_API else ""
    )
    default_help = "" if default is None else f" [{option.show(default)}]"
    return click.option(
        option.flag, name, metavar=option.kind, help=option.help + choices_help + default_help
    )


def with_news[T](cluster: LocalCluster, change: Callable[[LocalCluster], T]) -> T:
    """Run a membership change, show its progress, and return its result. The change continues after Ctrl-C."""
    from cluster.emulator.status.tables import headline, obstacles
    from dashboard.cli.inject.following import follow

    hint = f"\nThe change continues if you press Ctrl-C. {_TO_CANCEL}"

    def look() -> None:
        """Show what the nodes wait for. Without a terminal, print it as a line, with the hint the first time."""
        nonlocal hint
        frame = cluster.frame()
        progress.step("; ".join(obstacles(frame)) or headline(frame))
        if not progress.is_shown():
            note("; ".join([headline(frame), *obstacles(frame)]) + hint)
            hint = ""

    with noting_interrupt(f"The change continues. {_TO_CANCEL}"):
        return follow(cluster, change, look, progress.SILENT_S if progress.is_shown() else NEWS_S)


def explain(action: Action) -> str:
    """Return the help of an action's verb: what it does, the allowed values of its arguments, and the selectors."""
    undoing = ACTIONS_BY_NAME.get(action.undone_by or "")
    undo = f" Undone by: {undoing.word}." if undoing else ""
    selectors = describe_selectors().replace("\n", "\n  ")
    value_lists = [
        (f"{OPTIONS[name].flag} {heading}", words)
        for name in action.options
        if (name in action.arguments and OPTIONS[name].words) or name in _BY_API
        for heading, words in _BY_API.get(name, {"is one of": OPTIONS[name].words}).items()
    ]
    arguments = "".join(f"\n\n{heading}: {', '.join(words)}" for heading, words in value_lists)
    if action.name == DECLARED:
        arguments += f"\n\nNAME: {OPTIONS['name'].help}"
    return (
        f"{action.help}{undo}{arguments}\n\n"
        "\b\n"  # click does not rewrap the paragraph after this mark
        "SELECTOR, or several separated by commas:\n"
        f"  {selectors}"
    )


def print_result(result: ActionResult, names: NodeNames = NUMBERED, *, as_json: bool) -> None:
    """Print what a verb did: the outcome on stdout, and its notes on stderr."""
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
    attached = attach(cluster)
    added = with_news(attached, lambda own: own.add_nodes(count, **options))
    if as_json:
        print_json({"schema": "raftdeck.members/1", "added": list(added)})
    else:
        click.echo("add: " + ", ".join(f"{NUMBERED(node)} running" for node in added))
    for line in crowded_hosts(attached.frame()):
        note(f"WARNING: {line}")


node.add_command(add)
node.add_command(execute)
