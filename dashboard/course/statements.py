"""What the text of a lesson says about its cluster, as in: The colour is red, and [[n1 leads]].

The words in double brackets are both the text and its test, so the two cannot differ. Each form of statement
has a function that describes a frame in the same words. A statement holds if it equals that description.
A frame is the status of the whole cluster at one moment.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from cluster.common.exits import CommandError, Exit, WaitTimeoutError
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.states import ProcessState
from dashboard.course.lab import Lab

ADVICE: Final = "Another fault or a very busy machine can cause that. Try the lesson again."
_MARKED: Final = re.compile(r"\[\[(n(?:\d|obody)[^\[\]]*)\]\]")


def _leader(frame: ClusterFrame, _: NodeFrame | None) -> str:
    """Say which node leads."""
    return "nobody leads" if frame.leader() is None else f"n{frame.leader()} leads"


def _process(_: ClusterFrame, node_frame: NodeFrame | None) -> str:
    """Say whether a node runs, is frozen or is down."""
    assert node_frame is not None
    words = {ProcessState.RUNNING: "runs", ProcessState.FROZEN: "is frozen"}
    return f"n{node_frame.node} {words.get(node_frame.process.state, 'is down')}"


def _log_end(_: ClusterFrame, node_frame: NodeFrame | None) -> str:
    """Say in which term a node's log ends."""
    assert node_frame is not None
    state = node_frame.group()
    term = state.log[-1] if state and state.log else "–"
    return f"n{node_frame.node}'s log ends in term {term}"


def _commit(_: ClusterFrame, node_frame: NodeFrame | None) -> str:
    """Say whether a node has committed its last entry."""
    assert node_frame is not None
    state = node_frame.group()
    if state is None:
        return f"n{node_frame.node} has no status"
    verb = "has not" if state.commit < state.last else "has"
    return f"n{node_frame.node} {verb} committed its last entry"


def _vote(frame: ClusterFrame, node_frame: NodeFrame | None) -> str:
    """Say whether a node is a voter."""
    assert node_frame is not None
    return f"n{node_frame.node} is {'a' if node_frame.node in frame.voters() else 'no'} voter"


def _follows(_: ClusterFrame, node_frame: NodeFrame | None) -> str:
    """Say whether a node is a follower."""
    assert node_frame is not None
    state = node_frame.group() if node_frame.fresh else None
    is_follower = state is not None and state.role == "follower"
    return f"n{node_frame.node} is {'a' if is_follower else 'not a'} follower"


_FORMS: Final[Mapping[str, Callable[[ClusterFrame, NodeFrame | None], str]]] = {
    r"(?:n\d+|nobody) leads": _leader,
    r"n(\d+) (?:runs|is frozen|is down)": _process,
    r"n(\d+)'s log ends in term \d+": _log_end,
    r"n(\d+) has (?:not )?committed its last entry": _commit,
    r"n(\d+) is (?:a|no) voter": _vote,
    r"n(\d+) is (?:not )?a follower": _follows,
}
EXAMPLES: Final = (
    "n1 leads", "nobody leads", "n1 runs", "n1 is frozen", "n1 is down",
    "n1's log ends in term 2", "n1 has (not) committed its last entry", "n1 is a voter", "n1 is no voter",
    "n1 is (not) a follower",
)  # fmt: skip


def statements(text: str) -> tuple[str, ...]:
    """Return the statements that a text marks. Raises ValueError for one that cannot be tested."""
    found = tuple(" ".join(words.split()) for words in _MARKED.findall(text))
    for statement in found:
        if not any(re.fullmatch(form, statement) for form in _FORMS):
            raise ValueError(f"[[{statement}]]: write it like one of: {', '.join(EXAMPLES)}")
    return found


def unmarked(text: str) -> str:
    """Return a text without the double brackets around its statements."""
    return _MARKED.sub(r"\1", text)


def _actual(statement: str, frame: ClusterFrame) -> str | None:
    """Return the true version of a statement: "n2 leads" for "n1 leads", if n2 does.

    None if the frame cannot tell, because a node's status is overdue.
    """
    for form, describe in _FORMS.items():
        if not (match := re.fullmatch(form, statement)):
            continue
        if not match.groups():  # only the form about the leader captures no node
            return None if frame.is_leader_unknown() else describe(frame, None)
        node_frame = next((node for node in frame.nodes if str(node.node) == match[1]), None)
        if node_frame is None:
            return f"there is no n{match[1]}"
        # The state of a process and the set of voters are known without this node's own status.
        needs_status = describe not in (_process, _vote)
        return (
            None
            if needs_status and node_frame.node in frame.late()
            else describe(frame, node_frame)
        )
    return statement


def corrections(stated: Iterable[str], frame: ClusterFrame) -> list[str]:
    """Return what is true in place of each statement that a frame proves false."""
    return [
        actual
        for statement in stated
        if (actual := _actual(statement, frame)) and actual != statement
    ]


def await_statements(text: str, lab: Lab, timeout_s: float | None = None) -> tuple[str, ...]:
    """Wait until the statements of a text hold, and return them. Raises `CommandError`."""
    stated = statements(text)
    objections: list[str] = []

    def holds(frame: ClusterFrame) -> bool:
        """Tell whether all statements are true. Keep the reasons against them for the timeout's error."""
        objections[:] = corrections(stated, frame)
        if any(_actual(statement, frame) is None for statement in stated):
            objections.append("a status is late")
        return not objections

    if stated:
        try:
            lab.wait_for(holds, timeout_s)
        except WaitTimeoutError:
            why = f"the lesson would say that {', '.join(stated)}, but {', '.join(objections)}. {ADVICE}"
            raise CommandError(Exit.FAILED, why) from None
    return stated
