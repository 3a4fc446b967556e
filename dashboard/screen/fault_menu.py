"""The fault menu (key `x`): makes keys and descriptions from the table of actions.

A verb is an `Action` of the fault table, such as kill or net-isolate. A selector names the nodes that it acts
on. A frame is the cluster's status at one moment, and a node frame is one node's part of it. The kind of a cluster says
what its nodes run: raftdeck's own node, a user's program or a real server. A part is a set of nodes that run the same
commands.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from cluster.common.text.plurals import counted
from cluster.emulator.faults.guests import effect_of, states_for
from cluster.emulator.faults.table import Action
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import lacks_wal
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.parts import part_of
from cluster.emulator.status.readiness import spare_nodes
from cluster.emulator.status.regions import dangers
from cluster.emulator.status.symbols import has_roles, standings
from dashboard.presenter.chrome.fault_menu import Choice, FaultMenu
from dashboard.presenter.parts.cells import is_slow
from node.faults.fields import FOR_MS_MAX
from node.hardware.machines import REGION
from node.raft.quorum import quorum_size

PARTITION: Final = "net-partition"
FIRST: Final = (
    "kill",
    "start",
    "restart",
    "pause",
    "resume",
    "net-isolate",
    PARTITION,
    "disk-slow",
    "region",
    "heal",
    "stop",
)
"""The verbs at the top of the menu. Six of those before `region` apply to a node that runs."""
REGION_KEY: Final = "R"
_FOR_ONE_NODE: Final = ("lead", "replace")


def _refusal(action: Action, node_frame: NodeFrame | None, frame: ClusterFrame | None) -> str:
    """Say why a verb does not apply to a node now; empty if it does, or if that is unknown."""
    if node_frame is None or frame is None:
        return ""
    if node_frame.process.state not in states_for(action, frame.kind):
        return f"{frame.names(node_frame.node)} is {node_frame.process.state.value}"
    if action.name == "promote" and node_frame.node not in frame.learners():
        return f"{frame.names(node_frame.node)} is not a learner"
    if action.name == "lead" and node_frame.node in frame.learners():
        return f"{frame.names(node_frame.node)} is a learner"
    # The remaining checks are about disk faults on a node that has no disk metrics.
    if action.group != "disk" or action.word == "heal" or node_frame.disk is not None:
        return ""
    # In power-loss mode, a tracer intercepts the node's file operations, and can inject the fault there.
    has_power_loss_mode = frame.knobs is not None and frame.knobs.power_loss
    if lacks_wal(node_frame, frame.kind) and not has_power_loss_mode:
        return f"{frame.names(node_frame.node)} has not used the service wal"
    if (
        frame.kind.needs_watcher
        and action.name in frame.kind.needs_power_loss
        and not has_power_loss_mode
    ):
        return "needs power-loss mode (K)"
    return ""


def choices_for(
    actions: Sequence[Action],
    node_frame: NodeFrame | None = None,
    frame: ClusterFrame | None = None,
) -> tuple[Choice, ...]:
    """Return a menu row for each verb. With `node_frame`, a row also says why its verb does not apply to that node."""
    choices: list[Choice] = []
    for action in actions:
        key = action.key
        refusal = _refusal(action, node_frame, frame)
        # Two verbs may share a key. The first one that applies gets it.
        key_owner = next(
            (choice.name for choice in choices if choice.key == key and not choice.refused), None
        )
        if node_frame is not None and key_owner is not None and not refusal:
            refusal = f"{key} is {key_owner}"
        effect = effect_of(action, frame.kind if frame else None) or action.help
        # The row shows the duration separately.
        effect = effect.removesuffix(f", {_lasts(action, None)}")
        if action.name == "disk-full":  # the menu runs it with `--writes all`
            effect = "its disk is full: every write fails with ENOSPC"
        elif not action.effect:  # the text is a sentence of the help, so make it a phrase
            effect = effect[:1].lower() + effect[1:].removesuffix(".")
        choices.append(
            Choice(key, action.name, effect, _lasts(action, frame), action.asks, refusal)
        )
    return tuple(choices)


def action_for(
    actions: Sequence[Action], key: str, node_frame: NodeFrame, frame: ClusterFrame
) -> Action | None:
    """Return the verb that has this key in the menu and applies to the node now; None if there is none."""
    for action in actions:
        if action.key == key and not _refusal(action, node_frame, frame):
            return action
    return None


def selector_for(action: Action, frame: ClusterFrame, node: int) -> str:
    """Return the selector for a menu verb: the node, or for a partition the largest minority that includes it."""
    # Only the nodes of the same part count towards its majority.
    nodes = [node_frame.node for node_frame in frame.around(node).nodes]
    if action.name != PARTITION or node not in nodes:
        return frame.names(node)
    minority = max(1, (len(nodes) - 1) // 2)
    start = nodes.index(node)
    # Take the node and those after it, wrapping around at the end.
    return frame.names.join([*nodes[start:], *nodes[:start]][:minority])


def options_for(action: Action, frame: ClusterFrame | None) -> str:
    """Return the command-line options that the menu appends to the selector: a longer `--for`, or nothing.

    In slow motion, a fault of the usual duration would end before a failover. So it gets the maximum duration.
    """
    # With "limit", `--for` says when the fault ends. For other verbs it sets a pace or a delay.
    is_timed = action.options.get("for_ms") and action.duration == "limit"
    if is_timed and action.reversible and frame and is_slow(frame):
        return f" --for {FOR_MS_MAX // 1000}s"
    return ""


def _lasts(action: Action, frame: ClusterFrame | None) -> str:
    """Say how long a fault from the menu lasts: "for 5 s", "until undone", or nothing."""
    if options_for(action, frame):  # it has the maximum duration
        return "until undone"
    for_ms = action.options.get("for_ms")
    return f"for {for_ms / 1000:g} s" if for_ms and action.reversible else ""


def absence(frame: ClusterFrame, node: int) -> str:
    """Return the message that a node has left the cluster; empty if it is still in the frame."""
    is_there = any(node_frame.node == node for node_frame in frame.nodes)
    return "" if is_there else f"{frame.names(node)} has left the cluster"


def node_menu(frame: ClusterFrame, node: int, group: int, actions: Sequence[Action]) -> FaultMenu:
    """Return the fault menu for one node: its title, what the loss of the node would mean, and the verbs."""
    if why := absence(frame, node):
        return FaultMenu(frame.names(node), why, ())
    node_frame = frame.node(node)
    target = _target_text(frame, node_frame, group)
    choices = [
        replace(choice, effect=f"splits {selector_for(action, frame, node)} from the other nodes")
        if action.name == PARTITION
        else choice
        for action, choice in zip(actions, choices_for(actions, node_frame, frame), strict=True)
    ]
    if region := frame.hardware.region(node):
        choices.append(Choice(REGION_KEY, "region", f"choose a fault for all nodes in {region}"))
    # The verbs of `FIRST` come first, in that order. All others tie, and so keep their order.
    choices.sort(key=lambda choice: (*FIRST, choice.name).index(choice.name))
    return FaultMenu(target, _outlook(frame.around(node), node, group), tuple(choices))


def _target_text(frame: ClusterFrame, node_frame: NodeFrame, group: int) -> str:
    """Describe a node for the menu's title: "n2 ▲ leader term 3 · pid 4711"."""
    node = node_frame.node
    text = frame.names(node)
    if part_name := part_of(frame, node):
        text += f" of {part_name}"
    text += f" {standings(frame, group)[node].noted}"
    state = node_frame.group(group)
    if state is not None and node_frame.fresh and node_frame.knows("term"):
        text += f" term {state.term}"
    if node_frame.process.pid:
        text += f" · pid {node_frame.process.pid}"
    return text


def for_regions(actions: Sequence[Action]) -> list[Action]:
    """Return the verbs that can take a whole region."""
    return [action for action in actions if action.name not in _FOR_ONE_NODE]


def region_menu(frame: ClusterFrame, node: int, group: int, actions: Sequence[Action]) -> FaultMenu:
    """Return the content of the fault menu for the whole region of a node."""
    menu = node_menu(frame, node, group, for_regions(actions))
    if absence(frame, node) or not (region := frame.hardware.region(node)):
        return menu
    nodes = frame.hardware.by_region(node_frame.node for node_frame in frame.nodes)[region]
    effects = {
        PARTITION: f"splits {region} from the other regions",
        "region": f"back to {frame.names(node)} alone",
    }
    choices = tuple(
        replace(choice, effect=effects.get(choice.name, choice.effect)) for choice in menu.choices
    )
    # Words such as "the quorum needs"; "" if the region may fail, and None if that is unknown.
    needed_by = dangers(frame, group).get(region)
    outlook = ""
    if needed_by is not None:
        outlook = f"{needed_by} {region}" if needed_by else f"{region} may fail"
    return FaultMenu(f"{REGION}{region} ({frame.names.join(nodes)})", outlook, choices)


def _outlook(frame: ClusterFrame, node: int, group: int) -> str:
    """Say whether a Raft group would keep its quorum without this node, and how many more nodes could then fail.

    For a system without roles or without a majority rule, only count the other running nodes.
    """
    if not has_roles(frame) or any(not part.needs_majority for part in frame.parts):
        running = sum(node_frame.fresh for node_frame in frame.nodes if node_frame.node != node)
        return counted(running, "other node runs", "other nodes run")
    reachable = set(frame.connected(group))
    others = set(frame.connected(group, without=node))
    # During a membership change, these are the voters of the set that is closer to losing its majority.
    voters = frame.deciding(group, others)
    needed = quorum_size(len(voters))
    left = len(others.intersection(voters))
    counts = f"{left} of {len(voters)} take part, {needed} {'is' if needed == 1 else 'are'} needed"
    if node not in reachable:
        return f"{frame.names(node)} is out already: {counts}"
    words = f"without {frame.names(node)}: {counts}"
    if left < needed:
        return f"{words}: NO QUORUM"
    if (spare := spare_nodes(frame, group, others)) < 0:
        # A quorum is connected, but too few of its nodes can vote, or none can lead.
        return f"{words}: TOO FEW ARE READY"
    election = ", and an election" if frame.leader(group) == node else ""
    margin = f"{spare} more may fail" if spare else "no node to spare"
    return f"{words}: {margin}{election}"
