"""What the text of a lesson says about its cluster, as in: The colour is red, and [[n1 leads]].

The words in double brackets are both the text and its test, so the two cannot differ. Each form of statement
has a function that describes a frame in the same words. A statement holds if it equals that description.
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
    return "nobody leads" if frame.leader() is None else f"n{frame.leader()} leads"


def _process(_: ClusterFrame, part: NodeFrame | None) -> str:
    assert part is not None
    words = {ProcessState.RUNNING: "runs", ProcessState.FROZEN: "is frozen"}
    return f"n{part.node} {words.get(part.process.state, 'is down')}"


def _log_end(_: ClusterFrame, part: NodeFrame | None) -> str:
    assert part is not None
    state = part.group()
    term = state.log[-1] if state and state.log else "–"
    return f"n{part.node}'s log ends in term {term}"


def _commit(_: ClusterFrame, part: NodeFrame | None) -> str:
    assert part is not None
    state = part.group()
    if state is None:
        return f"n{part.node} has no status"
    return (
        f"n{part.node} has {('not ' if state.commit < state.last else '')}committed its last entry"
    )


def _vote(frame: ClusterFrame, part: NodeFrame | None) -> str:
    assert part is not None
    return f"n{part.node} is {'a' if part.node in frame.voters() else 'no'} voter"


def _follows(_: ClusterFrame, part: NodeFrame | None) -> str:
    assert part is not None
    state = part.group() if part.fresh else None
    return f"n{part.node} is {'a' if state and state.role == 'follower' else 'not a'} follower"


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
    """Return a text as people read it."""
    return _MARKED.sub(r"\1", text)


def _truth(statement: str, frame: ClusterFrame) -> str | None:
    """Describe a frame in the form of a statement. None: a late status hides what is true."""
    for form, describe in _FORMS.items():
        if not (found := re.fullmatch(form, statement)):
            continue
        if not found.groups():
            return None if frame.is_leader_unknown() else describe(frame, None)
        part = next((x for x in frame.nodes if str(x.node) == found[1]), None)
        if part is None:
            return f"there is no n{found[1]}"
        needs_status = describe not in (_process, _vote)
        return None if needs_status and part.node in frame.late() else describe(frame, part)
    return statement


def corrections(stated: Iterable[str], frame: ClusterFrame) -> list[str]:
    """Return what is true in place of each statement that a frame proves false."""
    return [truth for x in stated if (truth := _truth(x, frame)) and truth != x]


def await_truth(text: str, lab: Lab, timeout_s: float | None = None) -> tuple[str, ...]:
    """Wait until the statements of a text hold, and return them. Raises `CommandError`."""
    stated, truth = statements(text), list[str]()

    def holds(frame: ClusterFrame) -> bool:
        truth[:] = corrections(stated, frame)
        if any(_truth(x, frame) is None for x in stated):
            truth.append("a status is late")
        return not truth

    if stated:
        try:
            lab.wait_for(holds, timeout_s)
        except WaitTimeoutError:
            why = f"the lesson would say that {', '.join(stated)}, but {', '.join(truth)}. {ADVICE}"
            raise CommandError(Exit.FAILED, why) from None
    return stated
