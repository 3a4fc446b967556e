"""The one alphabet: a sign and a word for each state of a node, and a sign for each kind of event.

A node's *standing* is its state as shown: a sign, a word and a colour. An *obstacle* is what keeps a running node
from voting or storing entries. A *late* node has an old status but may still work; a *silent* one probably does not.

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
    """Return the ASCII character that best replaces a Braille cell of a line chart. Each of the `bits` is one dot."""
    if bits.bit_count() == 1:
        return " "
    has_upper_dot = bits & 0b00011011  # the dots of the top two rows
    has_lower_dot = bits & 0b11100100
    if bits.bit_count() > 2:
        return ":"
    if has_upper_dot and has_lower_dot:
        return "-"
    return "'" if has_upper_dot else "."


_ASCII_OF_SIGN: Final = {
    "▲": "^", "○": "o", "◐": "v", "◌": ",", "‖": "=", "✖": "x", "↻": "r", "⇣": "s", "■": "#", "□": "_",
    "–": "-", "┃": "|", "│": "|", "─": "-", "┌": "+", "┐": "+", "└": "+", "┘": "+", "├": "|", "┤": "|",
    "╳": "X", "┄": ".", "▸": ">", "▏": ".", "▎": ".", "▍": ":", "▌": ":", "▋": "=", "▊": "=", "▉": "#",
    "█": "#", "▇": "%", "▆": "*", "▅": "+", "▄": "=", "▃": "-", "▂": ":", "▁": ".", "░": ".", "▓": "%",
    "·": ".", "…": "~", "→": ">", "←": "<", "↑": "^", "↓": "v", "●": "*", "•": "o", "✓": "Y", "≤": "<",
    "◆": "*", "≥": ">", "µ": "u", "×": "x", "╭": "+", "╮": "+", "╰": "+", "╯": "+", "┬": "+", "┴": "+",
    "┼": "+", "━": "=", "╌": "-", "┊": ":", "╎": ":", "═": "=", "║": "|", "╔": "+", "╗": "+", "╚": "+",
    "╝": "+", "▀": "=", "▐": ":", "↘": ">", "↗": ">", "↙": "<", "↖": "<", "►": ">", "◄": "<", "▼": "v",
}  # fmt: skip
_ASCII_OF_DOTS: Final = {BRAILLE + bits: _slope(bits) for bits in range(1, 256)}


ASCII: Final = {ord(sign): plain for sign, plain in _ASCII_OF_SIGN.items()} | _ASCII_OF_DOTS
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
        """The Raft role behind this standing. Without one, it is the standing's own word, such as KILLED or running."""
        if self.word == "DEPOSED":  # lower case, unlike the LEADER of the newest term
            return "leader"
        if self.word == RUNNING.word:  # it has a follower's sign, but no role
            return self.word
        return _ROLE_OF_SIGN.get(self.sign, self.word)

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
    """Return the standing of a process that does not run. A planned stop gets the colour of a start, not that of a fault."""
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
    """Say how far a candidate has come: "has 1 vote, needs 2", or a shorter form that fits into `room` characters."""
    noun = "vote" if votes == 1 else "votes"
    for text in (
        f"has {votes} {noun}, needs {quorum}",
        f"has {votes}, needs {quorum}",
        f"{votes} of {quorum} votes",
    ):
        if len(text) <= room:
            return text
    return f"{votes} of {quorum}"


def why_leader_unknown(frame: ClusterFrame, group: int) -> str:
    """Return an error text if the leader is unknown only because some statuses are late; otherwise an empty text."""
    if not frame.is_leader_unknown(group):
        return ""
    names = frame.names.join(frame.late(group), ", ")
    return f"the leader is unknown, because the status of {names} is late; try again"


def in_term(term: int) -> str:
    """Return " in term 3" for a leader; nothing for a real server that reports no term."""
    return f" in term {term}" if term else ""


def has_roles(frame: ClusterFrame) -> bool:
    """Tell whether the cluster has leaders and quorums at all.

    raftdeck's own nodes always do. Other nodes do once one has shown a role, or if their recipe can find the leader.
    """
    return frame.kind.runs_raft or any(
        node_frame.group() or (node_frame.server and node_frame.server.has_roles)
        for node_frame in frame.nodes
    )


def are_roles_inferred(frame: ClusterFrame) -> bool:
    """Tell whether roles and terms are guesses from a program's messages. Whatever shows them says `INFERRED`."""
    return any(
        node_frame.reported and node_frame.reported.is_inferred for node_frame in frame.nodes
    )


def without_guesses(frame: ClusterFrame) -> ClusterFrame:
    """Return the frame without inferred roles, because a test's verdict may rest only on reported ones."""
    if not are_roles_inferred(frame):
        return frame
    return replace(frame, nodes=tuple(map(_as_reported, frame.nodes)))


def _as_reported(node_frame: NodeFrame) -> NodeFrame:
    """Return the node without the roles that were inferred from its messages."""
    if node_frame.reported is None or not node_frame.reported.is_inferred:
        return node_frame
    snapshot = node_frame.snapshot and replace(node_frame.snapshot, groups=(), is_inferred=False)
    return replace(node_frame, snapshot=snapshot, last_groups=())


def why_no_roles(frame: ClusterFrame) -> str:
    """Return what a headline says in place of the leader, if the nodes have no roles."""
    return frame.kind.words.no_roles


def highest(frame: ClusterFrame, figure: str, group: int) -> int | None:
    """Return the highest value of a group's field, such as "term", among the living nodes; None if none reports it."""
    values = (node_frame.figure(figure, group) for node_frame in frame.nodes if node_frame.snapshot)
    return max((value for value in values if value is not None), default=None)


def standings(frame: ClusterFrame, group: int) -> dict[int, Standing]:
    """Return the sign, word and colour with which each node is shown in a group, by node number."""
    by_node: dict[int, Standing] = {}
    if len(frame.parts) > 1:
        for part_frame in frame.by_part():
            by_node |= standings(part_frame, group)
        return by_node
    leader = frame.leader(group)
    leaders = frame.leaders(group)
    for node_frame in frame.nodes:
        if not frame.kind.runs_raft and node_frame.fresh and node_frame.group(group) is None:
            by_node[node_frame.node] = _without_role(node_frame)
        else:
            # A sharded server has several leaders. Each is its own leader, so that none is shown as deposed.
            its_leader = node_frame.node if node_frame.node in leaders else leader
            by_node[node_frame.node] = _standing(
                node_frame, group, its_leader, frame.obstacle(node_frame.node, group)
            )
    for node in frame.learners(group):
        if by_node.get(node) == ROLES["follower"]:
            by_node[node] = LEARNER
    for node in frame.late(group):
        word = f"LATE {_age(frame.node(node).snapshot_age_ms or 0)}"
        if node == leader:
            by_node[node] = ROLES["leader"]._replace(word=word)
        else:
            by_node[node] = Standing("?", word, "stale")
    # A late node may lead, so "NO LEADER" would claim too much.
    if frame.is_leader_unknown(group):
        for node, standing in by_node.items():
            if standing.word == _NO_LEADER:
                by_node[node] = standing._replace(word="NO CONTACT")
    return by_node


def _without_role(node_frame: NodeFrame) -> Standing:
    """Return the standing of a running node that reports no role: running, not ready, silent or starting."""
    # A user's program, or a ready server without roles, is not expected to report one.
    if node_frame.server is None or (node_frame.server.ready and not node_frame.server.has_roles):
        return RUNNING
    if node_frame.server.is_failing:
        return NOT_READY
    return Standing("?", "SILENT", "stale") if has_started(node_frame.server) else STARTING


def has_started(server: ServerSnapshot) -> bool:
    """Tell whether a server has been ready at least once since its start. Older recordings lack `ready_ns`."""
    return server.ready or bool(server.ready_ns)


def _standing(
    node_frame: NodeFrame, group: int, leader: int | None, obstacle: Obstacle | None
) -> Standing:
    """Return the standing of one node: by its process, then by the age of its status, then by its role."""
    if node_frame.process.state in PROCESSES:
        return process_standing(node_frame.process)
    if node_frame.snapshot is None:
        return STARTING
    if not node_frame.fresh:
        return Standing("?", f"SILENT {_age(node_frame.snapshot_age_ms or 0)}", "stale")
    state = node_frame.group(group)
    if state is None:
        return Standing("–", "no group", "dim")
    # Some real servers never say whom they follow. That must not be shown as "NO CONTACT".
    if state.role == "follower" and leader is not None and not node_frame.knows("leader"):
        return ROLES[state.role]
    return _role(node_frame.node, state, leader, obstacle)


def _age(ms: int) -> str:
    """Format an age briefly: "12s", or "3m" from 100 s on."""
    seconds = ms // 1000
    return f"{seconds}s" if seconds < 100 else f"{seconds // 60}m"


def _role(
    node: int, state: GroupSnapshot, leader: int | None, obstacle: Obstacle | None
) -> Standing:
    """Return the standing of a node with a fresh status: its role, or a warning that takes the role's place."""
    role = ROLES[state.role]
    if state.role == "leader" and node != leader:
        return Standing(role.sign, "DEPOSED", "warn")
    if obstacle is not None:
        warning = OBSTACLES[obstacle]
        return Standing(warning.sign or role.sign, warning.word, warning.style)
    if state.role != "follower" or state.leader:
        return role
    # A follower that knows no leader: either there is none, or this node has not heard from it.
    return Standing(role.sign, _NO_LEADER if leader is None else "NO CONTACT", "warn")
