"""What the frames say about the parts of a system and about several leaders, as text and as JSON.

A *part* is a set of nodes that run one server of a recipe, such as an application or its etcd. A `part_frame` has only
the nodes of one part, and that part as `parts[0]`. A *recipe* is the file that describes how to run a real server.
"""

from typing import Any

from cluster.common.text.plurals import counted
from cluster.emulator.status.frames import ClusterFrame


def part_of(frame: ClusterFrame, node: int) -> str:
    """Return the name of a node's part; empty if the recipe has no parts."""
    return next((part.name for part in frame.parts if node in part.nodes), "")


def has_parts(frame: ClusterFrame) -> bool:
    """Tell whether the recipe names parts."""
    return any(part.name for part in frame.parts)


def is_plain(frame: ClusterFrame) -> bool:
    """Tell whether one leader and one majority describe the whole cluster: it has no named or sharded part."""
    return not any(part.name or part.is_sharded for part in frame.parts)


def missing_leaders(part_frame: ClusterFrame) -> int:
    """Return how many more nodes of one part should claim to lead than do now."""
    # `leaders` is None if the recipe allows any number. Then one is enough.
    wanted = (part_frame.parts[0].leaders if part_frame.parts else 1) or 1
    return max(0, wanted - len(part_frame.claimants()))


def rivals(part_frame: ClusterFrame) -> tuple[int, ...]:
    """Return all nodes of one part that claim to lead if they are more than the recipe allows; otherwise nothing.

    A cluster without parts may have one leader. A limit of None allows any number.
    """
    leaders_max = part_frame.parts[0].leaders if part_frame.parts else 1
    claimants = part_frame.claimants()
    return claimants if leaders_max is not None and len(claimants) > leaders_max else ()


def claims(part_frame: ClusterFrame, nodes: tuple[int, ...]) -> str:
    """Say that two or more nodes claim to lead: "n1 and n2 both claim to lead"."""
    *others, last = map(part_frame.names, nodes)
    quantifier = "all" if len(others) > 1 else "both"
    return f"{', '.join(others)} and {last} {quantifier} claim to lead"


def leadership(part_frame: ClusterFrame) -> str:
    """Say who leads one part, as in "n1 leads" or "no leader"; empty if its recipe has no way to find a leader."""
    (part,) = part_frame.parts
    leaders = part_frame.leaders()
    if not part.has_roles:
        return ""
    if not leaders:
        return "leader unknown" if part_frame.is_leader_unknown() else "no leader"
    if nodes := rivals(part_frame):
        return claims(part_frame, nodes)
    verb = "lead" if len(leaders) > 1 else "leads"
    text = f"{part_frame.names.join(leaders, ', ')} {verb}"
    return (
        f"{text} ({len(leaders)} of {part.leaders} leaders)"
        if missing_leaders(part_frame)
        else text
    )


def lacks_quorum(part_frame: ClusterFrame) -> bool:
    """Tell whether a part that needs a majority has none."""
    return part_frame.parts[0].needs_majority and part_frame.lacks_quorum()


def summary(frame: ClusterFrame) -> str:
    """Return the health and the leaders of each part in one line: "etcd: 3 of 3 nodes healthy, n1 leads; app: ..."."""
    texts = []
    for part_frame in frame.by_part():
        (part,) = part_frame.parts
        total = len(part_frame.nodes)
        # A healthy node follows a leader, so without a leader only count the nodes that are up.
        if part.has_roles and not part_frame.leaders():
            words = [f"{len(part_frame.reachable())} of {counted(total, 'node')} up"]
        else:
            words = [f"{len(part_frame.healthy())} of {counted(total, 'node')} healthy"]
        words += [leadership(part_frame), "NO QUORUM" if lacks_quorum(part_frame) else ""]
        text = ", ".join(filter(None, words))
        texts.append(f"{part.name}: {text}" if part.name else text)
    return "; ".join(texts)


def leaders_line(frame: ClusterFrame) -> str:
    """Return only the leaders of each part; empty if no recipe can tell."""
    by_part = ((part_frame.parts[0].name, leadership(part_frame)) for part_frame in frame.by_part())
    return "; ".join(f"{name}: {text}" if name else text for name, text in by_part if text)


def leaders_by_part(frame: ClusterFrame) -> dict[str, Any]:
    """Return the numbers of the leaders, by the name of their part."""
    return {part.name: frame.of_part(part).leaders() for part in frame.parts if part.name}
