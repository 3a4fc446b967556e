"""What the frames say about the parts of a system and about several leaders, as text and as JSON."""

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
    """Tell whether one leader and one majority describe the whole cluster."""
    return not any(part.name or part.is_sharded for part in frame.parts)


def missing_leaders(own: ClusterFrame) -> int:
    """Return how many leaders the frame of one part lacks."""
    wanted = (own.parts[0].leaders if own.parts else 1) or 1
    return max(0, wanted - len(own.claimants()))


def rivals(own: ClusterFrame) -> tuple[int, ...]:
    """Return the nodes of one part that claim to lead, if they are too many."""
    most = own.parts[0].leaders if own.parts else 1
    claimants = own.claimants()
    return claimants if most is not None and len(claimants) > most else ()


def claims(own: ClusterFrame, nodes: tuple[int, ...]) -> str:
    """Return "n1 and n2 both claim to lead"."""
    *others, last = map(own.names, nodes)
    return f"{', '.join(others)} and {last} {'all' if others[1:] else 'both'} claim to lead"


def leadership(own: ClusterFrame) -> str:
    """Say who leads one part; empty if its recipe cannot tell."""
    (part,) = own.parts
    leaders = own.leaders()
    if not part.has_roles:
        return ""
    if not leaders:
        return "leader unknown" if own.is_leader_unknown() else "no leader"
    if nodes := rivals(own):
        return claims(own, nodes)
    text = f"{own.names.join(leaders, ', ')} lead{'' if leaders[1:] else 's'}"
    return f"{text} ({len(leaders)} of {part.leaders} leaders)" if missing_leaders(own) else text


def lacks_quorum(own: ClusterFrame) -> bool:
    """Tell whether a part that needs a majority has none."""
    return own.parts[0].needs_majority and own.lacks_quorum()


def summary(frame: ClusterFrame) -> str:
    """Return the health and the leaders of each part, in one line."""
    texts = []
    for own in frame.by_part():
        (part,) = own.parts
        total = len(own.nodes)
        if part.has_roles and not own.leaders():
            words = [f"{len(own.reachable())} of {counted(total, 'node')} up"]
        else:
            words = [f"{len(own.healthy())} of {counted(total, 'node')} healthy"]
        words += [leadership(own), "NO QUORUM" if lacks_quorum(own) else ""]
        text = ", ".join(filter(None, words))
        texts.append(f"{part.name}: {text}" if part.name else text)
    return "; ".join(texts)


def leaders_line(frame: ClusterFrame) -> str:
    """Return only the leaders of each part; empty if no recipe can tell."""
    told = ((own.parts[0].name, leadership(own)) for own in frame.by_part())
    return "; ".join(f"{name}: {text}" if name else text for name, text in told if text)


def leaders_by_part(frame: ClusterFrame) -> dict[str, Any]:
    """Return the numbers of the leaders, by the name of their part."""
    return {part.name: frame.of_part(part).leaders() for part in frame.parts if part.name}
