"""The one alphabet: a sign and a word for each state of a node, and a sign for each kind of event.

Status tables, the dashboard and replays take their signs from here. A word in capitals is a state that is
not normal. Every sign has one ASCII character that replaces it where only ASCII can be shown, and in the
columns of a replay (`cluster.emulator.status.narrator`).
"""

from collections.abc import Mapping
from dataclasses import replace
from signal import Signals
from typing import Final, NamedTuple, override

from cluster.emulator.status.catch_up import CAUGHT_UP
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import AUDITED, STRETCHED, TUNED
from cluster.emulator.status.nodes import NodeFrame, ProcessTruth
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.states import ProcessState
from node.status.metrics import GroupSnapshot
from node.status.server import ServerSnapshot

UNKNOWN: Final = "–"
"""Shown for an unknown number. Unknown is never shown as 0."""
INFERRED: Final = "inferred"
"""Marks a role that was guessed from the messages of a program."""
MARK: Final = "mark"
"""Kind of the notes that a person adds, or a scenario with a measured value."""
BRAILLE: Final = 0x2800
"""The pattern without dots. Each dot adds a bit."""


def _slope(bits: int) -> str:
    """Return the ASCII character that is most like a piece of a line in Braille dots."""
    if bits.bit_count() == 1:
        return " "
    is_high = bits & 0b00011011
    is_low = bits & 0b11100100
    return ":" if bits.bit_count() > 2 else "-" if is_high and is_low else "'" if is_high else "."


def _table() -> dict[int, str]:
    pairs = {
        "▲": "^",
        "○": "o",
        "◐": "v",
        "◌": ",",
        "‖": "=",
        "✖": "x",
        "↻": "r",
        "⇣": "s",
        "■": "#",
        "□": "_",
        "–": "-",
        "┃": "|",
        "│": "|",
        "─": "-",
        "┌": "+",
        "┐": "+",
        "└": "+",
        "┘": "+",
        "├": "|",
        "┤": "|",
        "╳": "X",
        "┄": ".",
        "▸": ">",
        "▏": ".",
        "▎": ".",
        "▍": ":",
        "▌": ":",
        "▋": "=",
        "▊": "=",
        "▉": "#",
        "█": "#",
        "▇": "%",
        "▆": "*",
        "▅": "+",
        "▄": "=",
        "▃": "-",
        "▂": ":",
        "▁": ".",
        "░": ".",
        "▓": "%",
        "·": ".",
        "…": "~",
        "→": ">",
        "←": "<",
        "↑": "^",
        "↓": "v",
        "●": "*",
        "•": "o",
        "✓": "Y",
        "≤": "<",
        "◆": "*",
        "≥": ">",
        "µ": "u",
        "×": "x",
        "╭": "+",
        "╮": "+",
        "╰": "+",
        "╯": "+",
        "┬": "+",
        "┴": "+",
        "┼": "+",
        "━": "=",
        "╌": "-",
        "┊": ":",
        "╎": ":",
        "═": "=",
        "║": "|",
        "╔": "+",
        "╗": "+",
        "╚": "+",
        "╝": "+",
        "▀": "=",
        "▐": ":",
    }
    pairs |= {"↘": ">", "↗": ">", "↙": "<", "↖": "<", "►": ">", "◄": "<", "▼": "v"}
    dots = {BRAILLE + bits: _slope(bits) for bits in range(1, 256)}
    return {ord(sign): plain for sign, plain in pairs.items()} | dots


ASCII: Final = _table()
"""Every sign that is drawn, and the ASCII character that replaces it."""


def in_ascii(text: str) -> str:
    """Return a text of the same length in ASCII. A sign without a replacement becomes "?"."""
    if text.isascii():
        return text
    return text.translate(ASCII).encode("ascii", "replace").decode()


class Standing(NamedTuple):
    """The state of one node: a sign, a word, and the name of its colour in the dashboard's themes."""

    sign: str
    word: str
    style: str

    @override
    def __str__(self) -> str:
        """Return sign and word."""
        return f"{self.sign} {self.word}"

    @property
    def role(self) -> str:
        """One of Raft's three roles. A node that reports none has the state of its process, such as KILLED."""
        if self.word == "DEPOSED":
            return "leader"
        return self.word if self.word == RUNNING.word else _ROLE_OF_SIGN.get(self.sign, self.word)

    @property
    def note(self) -> str:
        """What stands beside the role, such as "deposed" or "pre-vote"; empty if the role says all."""
        return "" if self.role == self.word else self.word.lower()

    @property
    def title(self) -> str:
        """Sign and role, without the note."""
        return f"{self.sign} {self.role}"

    @property
    def noted(self) -> str:
        """Sign, role and note."""
        return f"{self.title} {self.note}".rstrip()


_ROLE_OF_SIGN: Final = {
    "▲": "LEADER", "○": "follower", "⇣": "follower", "◐": "CANDIDATE", "◌": "CANDIDATE",
}  # fmt: skip

ROLES: Final[Mapping[str, Standing]] = {
    "leader": Standing("▲", "LEADER", "leader"),
    "follower": Standing("○", "follower", "follower"),
    "candidate": Standing("◐", "CANDIDATE", "candidate"),
    "pre_candidate": Standing("◌", "PRE-VOTE", "candidate"),
}
"""By the name of the node's role."""
PROCESSES: Final[Mapping[ProcessState, Standing]] = {
    ProcessState.FROZEN: Standing("‖", "FROZEN", "frozen"),
    ProcessState.KILLED: Standing("✖", "KILLED", "down"),
    ProcessState.STOPPED: Standing("□", "STOPPED", "down"),
    ProcessState.CRASHED: Standing("✖", "CRASHED", "down"),
}
"""A running process has the sign of its role."""
STARTING: Final = Standing("↻", "STARTING", "starting")
RUNNING: Final = Standing("○", "running", "follower")
"""A user's program that has not told its role."""
LEARNER: Final = Standing("○", "LEARNER", "follower")
"""A permanent learner that is healthy."""
NOT_READY: Final = Standing("?", "NOT READY", "warn")
"""A real server that was ready, and fails its checks now."""
_SIGNALS: Final = {int(number): number.name for number in Signals}

EVENTS: Final[Mapping[str, tuple[str, str]]] = {
    "started": ("↻", "starting"), "recovered": ("↻", "starting"), "leader": ("▲", "leader"),
    "killed": ("✖", "down"), "stopped": ("□", "dim"), "crashed": ("✖", "bad"), "down": ("✖", "bad"),
    "frozen": ("‖", "frozen"), "thawed": ("▸", "text"), "forced": ("!", "bad"), "fault": ("!", "bad"),
    "fault bites": ("!", "bad"), "power cut": ("!", "bad"), "healed": ("✓", "text"), "hindered": ("!", "warn"),
    "removed": ("✖", "text"), "voter": ("•", "text"), "refused": ("•", "candidate"), "repaired": ("•", "warn"),
    "bypass": ("!", "bad"), "data outside": ("!", "warn"), "exited": ("✖", "warn"),
    CAUGHT_UP: ("✓", "good"), MARK: ("◆", "mark"), TUNED: ("◆", "mark"), AUDITED: ("•", "warn"), STRETCHED: ("•", "warn"),
}  # fmt: skip
"""Sign and colour by `Event.kind`. An event that changes a node's state has the sign of the new state."""
OBSTACLES: Final[Mapping[Obstacle, Standing]] = {
    Obstacle.NO_VOTE: Standing("⇣", "LEARNER", "warn"),
    Obstacle.NEEDS_SNAPSHOT: Standing("⇣", "SNAPSHOT", "warn"),
    Obstacle.FAR_BEHIND: Standing("⇣", "BEHIND", "warn"),
    Obstacle.DISK_FULL: Standing("", "DISK FULL", "warn"),
    Obstacle.DISK_STALLED: Standing("", "STALLED", "warn"),
    Obstacle.NO_PROGRESS: Standing("", "STUCK", "warn"),
    Obstacle.UNHEARD: Standing("", "NO REPLIES", "warn"),
    Obstacle.NO_RECORDS: Standing("", "NO RECORDS", "warn"),
    Obstacle.NOT_READY: NOT_READY._replace(sign=""),
}
"""Without a sign of its own, the node keeps that of its role."""
_NO_LEADER: Final = "NO LEADER"
MEANINGS: Final = {
    "NO CONTACT": "has not heard from the leader yet",
    _NO_LEADER: "a follower, while nobody leads",
    "DEPOSED": "a former leader that still thinks it leads",
    "CANDIDATE": "asks for votes",
    "PRE-VOTE": "asks whether it could win",
    "FROZEN": "its process is paused",
    "SILENT": "runs, but does not report",
    "LATE": "its status is late; it may still be working",
    "NOT READY": "fails its health check",
    "LEARNER": "gets entries, but has no vote",
    "SNAPSHOT": "waits for a snapshot",
    "BEHIND": "is slow to fetch, store or apply entries",
    "DISK FULL": "cannot store entries",
    "STALLED": "waits for its disk",
    "STUCK": "stores no new entries",
    "NO REPLIES": "the leader gets no replies from it",
    "NO RECORDS": "a fault blocks distributed logs",
}
"""What a screen says about the words that do not explain themselves."""
FAULTS: Final = frozenset(
    {"killed", "stopped", "crashed", "frozen", "forced", "fault", "power cut"}
)
"""Kinds of events that are faults."""


def event_sign(kind: str) -> tuple[str, str]:
    """Return the sign of a kind of event, and the name of its colour."""
    return EVENTS.get(kind, ("•", "text"))


def process_standing(process: ProcessTruth) -> Standing:
    """Return the standing of a process that does not run. Red is for faults."""
    standing = PROCESSES[process.state]
    return standing._replace(style="starting") if process.planned else standing


def ending(process: ProcessTruth) -> str:
    """Say what ended or froze a process: SIGKILL, exit 65, could not start; empty if unknown."""
    if process.state is ProcessState.FROZEN:
        return "SIGSTOP"
    if process.signal:
        return _SIGNALS.get(process.signal, f"signal {process.signal}")
    if process.exit_code is not None:  # a simulated process has none
        return f"exit {process.exit_code}"
    return "could not start" if process.state is ProcessState.CRASHED and not process.starts else ""


def votes_needed(votes: int, quorum: int, room: int = 80) -> str:
    """Say how far a candidate has come: "has 1 vote, needs 2", or less of that in a narrow `room`."""
    have = f"{votes} of {quorum}"
    whole = f"has {votes} {'vote' if votes == 1 else 'votes'}, needs {quorum}"
    return next(
        (x for x in (whole, f"has {votes}, needs {quorum}", f"{have} votes") if len(x) <= room),
        have,
    )


def why_leader_unknown(frame: ClusterFrame, group: int) -> str:
    """Say whose late status hides the leader; empty if it is known, or if there is none."""
    if not frame.is_leader_unknown(group):
        return ""
    names = frame.names.join(frame.late(group), ", ")
    return f"the leader is unknown, because the status of {names} is late; try again"


def in_term(term: int) -> str:
    """Return " in term 3" for a leader; nothing for a real server that reports no term."""
    return f" in term {term}" if term else ""


def has_roles(frame: ClusterFrame) -> bool:
    """Tell whether leaders and quorums mean something. A user's program shows that in a status or its messages."""
    return frame.kind.runs_raft or any(
        part.group() or (part.server and part.server.has_roles) for part in frame.nodes
    )


def are_roles_inferred(frame: ClusterFrame) -> bool:
    """Tell whether roles and terms are guesses from a program's messages. Whatever shows them says `INFERRED`."""
    return any(part.reported and part.reported.is_inferred for part in frame.nodes)


def without_guesses(frame: ClusterFrame) -> ClusterFrame:
    """Return the frame with only the roles that nodes have reported. A verdict may rest on no others."""
    if not are_roles_inferred(frame):
        return frame
    return replace(frame, nodes=tuple(map(_as_reported, frame.nodes)))


def _as_reported(part: NodeFrame) -> NodeFrame:
    if part.reported is None or not part.reported.is_inferred:
        return part
    snapshot = part.snapshot and replace(part.snapshot, groups=(), is_inferred=False)
    return replace(part, snapshot=snapshot, last_groups=())


def why_no_roles(frame: ClusterFrame) -> str:
    """Return what a headline says if not `has_roles`."""
    return frame.kind.words.no_roles


def highest(frame: ClusterFrame, figure: str, group: int) -> int | None:
    """Return the highest term or commit index of the living nodes; None if none reports one."""
    values = (part.figure(figure, group) for part in frame.nodes if part.snapshot)
    return max((value for value in values if value is not None), default=None)


def standings(frame: ClusterFrame, group: int) -> dict[int, Standing]:
    """Return the state of every node in a group: first by its process, then by its own status."""
    if frame.parts[1:]:
        return {node: x for own in frame.by_part() for node, x in standings(own, group).items()}
    leader = frame.leader(group)
    leaders = frame.leaders(group)
    found = {
        part.node: _without_role(part)
        if not frame.kind.runs_raft and part.fresh and part.group(group) is None
        else _standing(
            part,
            group,
            part.node if part.node in leaders else leader,
            frame.obstacle(part.node, group),
        )
        for part in frame.nodes
    }
    found |= {x: LEARNER for x in frame.learners(group) if found.get(x) == ROLES["follower"]}
    for node in frame.late(group):
        word = f"LATE {_age(frame.node(node).snapshot_age_ms or 0)}"
        found[node] = (
            ROLES["leader"]._replace(word=word) if node == leader else Standing("?", word, "stale")
        )
    if frame.is_leader_unknown(group):
        found |= {
            n: x._replace(word="NO CONTACT") for n, x in found.items() if x.word == _NO_LEADER
        }
    return found


def _without_role(part: NodeFrame) -> Standing:
    if part.server is None or (part.server.ready and not part.server.has_roles):
        return RUNNING
    if part.server.is_failing:
        return NOT_READY
    return Standing("?", "SILENT", "stale") if has_started(part.server) else STARTING


def has_started(server: ServerSnapshot) -> bool:
    """Tell whether a server has been ready since its start. Older recordings have only `ready`."""
    return server.ready or bool(server.ready_ns)


def _standing(
    part: NodeFrame, group: int, leader: int | None, obstacle: Obstacle | None
) -> Standing:
    if part.process.state in PROCESSES:
        return process_standing(part.process)
    if part.snapshot is None:
        return STARTING
    if not part.fresh:
        return Standing("?", f"SILENT {_age(part.snapshot_age_ms or 0)}", "stale")
    state = part.group(group)
    if state is None:
        return Standing("–", "no group", "dim")
    if state.role == "follower" and leader is not None and not part.knows("leader"):
        return ROLES[state.role]
    return _role(part.node, state, leader, obstacle)


def _age(ms: int) -> str:
    seconds = ms // 1000
    return f"{seconds}s" if seconds < 100 else f"{seconds // 60}m"


def _role(
    node: int, state: GroupSnapshot, leader: int | None, obstacle: Obstacle | None
) -> Standing:
    role = ROLES[state.role]
    if state.role == "leader" and node != leader:
        return Standing(role.sign, "DEPOSED", "warn")
    if obstacle is not None:
        return Standing(OBSTACLES[obstacle].sign or role.sign, *OBSTACLES[obstacle][1:])
    if state.role != "follower" or state.leader:
        return role
    return Standing(role.sign, _NO_LEADER if leader is None else "NO CONTACT", "warn")
