"""The input of the presenter: the state at the shown moment, and what the person has selected."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal, NamedTuple, cast, get_args

from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.knobs.table import Value
from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import listed
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.write_time import WriteTime
from dashboard.presenter.history import History
from dashboard.presenter.text import Row, first_shown

Mode = Literal["live", "held", "replay"]
Page = Literal[
    "main",
    "lab",
    "overview",
    "messages",
    "ring",
    "node",
    "link",
    "wal",
    "groups",
    "keys",
    "dlog",
    "sql",
    "help",
]
PANES: Final[dict[Page, str]] = {"link": "links", "overview": "overview"}
"""The names of pages that stand for a pane of the page "node"."""
_FIRST_PAGE: Final = cast("Page", "")
"""Stands for the ring page in a large view, and else for the first screen."""
PAGES: Final[tuple[Page, ...]] = get_args(Page)
FIRST_QUERY: Final = (
    "SELECT node, count(role) AS answers, max(term) AS term, max(fsync_ms) AS fsync_ms FROM telemetry"
    " WHERE kind = 'metric' AND time > now() - INTERVAL '1 minute' GROUP BY node ORDER BY node"
)
TABS: Final = ("details", "links", "overview")
"""The panes of a node's page. `View.tab` counts them."""
SLIDE_LINES: Final = 6
"""With these and a title, a screen of 24 rows still shows five nodes."""
SOMEBODY: Final = "a user"


class Size(NamedTuple):
    """Cells of a terminal."""

    width: int
    height: int

    @property
    def inner_width(self) -> int:
        """The columns inside a box of this size."""
        return self.width - 2

    @property
    def inner_height(self) -> int:
        """The rows inside a box of this size."""
        return self.height - 2


class Scrolled(tuple[Row, ...]):
    """The rows of a page that shows a part of a list, from `View.scroll` on. The screen adds a scroll bar."""

    hidden: int
    """How many rows of the list do not fit."""

    def __new__(cls, rows: Sequence[Row], hidden: int) -> Scrolled:
        """Store the visible rows, and the number of rows that do not fit."""
        self = super().__new__(cls, rows)
        self.hidden = max(0, hidden)
        return self


@dataclass(frozen=True, slots=True)
class UndoStep:
    """An action from this screen, so that the supervisor's event can name its cause."""

    start_ms: int
    end_ms: int
    nodes: tuple[int, ...]
    cause: str


@dataclass(frozen=True, slots=True)
class TourStatus:
    """The results of a checker or a writer so far, as text."""

    text: str
    style: str = "text"


class Measured(NamedTuple):
    """The laboratory's metrics before and after a change of knobs that a lesson made between two moments."""

    from_ms: int
    until_ms: int
    before: tuple[float | None, ...] | None
    after: tuple[float | None, ...]
    write_time: WriteTime | None = None
    """The parts that the lesson has printed, which the page then shows too."""
    disks: tuple[tuple[int, float], ...] = ()
    """Each node's bytes per second in the time for which the lesson has named the busy disks."""


class Slide(NamedTuple):
    """The caption of presenter mode. Each of at most `SLIDE_LINES` lines has a text and a style.

    A line that ends with a space continues in the next one, so a narrower window can wrap it again.
    `large` asks for the large view, `page` for another page, and `only` for a filter of messages.
    """

    title: str
    hint: str
    lines: tuple[tuple[str, str], ...]
    large: bool = False
    page: Page = "main"
    only: str = ""
    unknown: frozenset[str] | None = None
    """In a lesson for beginners, the terms that it has not explained yet. The ring page leaves them out."""
    measured: tuple[Measured, ...] = ()
    """The metrics that the captions of its step have given. The laboratory shows the same ones."""
    since_ms: int = 0
    """When its step began. The ring page tells no message that had ended before."""
    total: int = 0
    """How many slides the lesson has, if the title ends with this slide's number."""
    is_restoring: bool = False
    """Whether the lesson is making its cluster anew. Nodes that stop are then no failure."""


class MessageView(NamedTuple):
    """The user's choices on the page of messages. Records are named by their `sequence`."""

    chosen: int | None = None
    """A record of the selected line. None: the page follows the newest messages."""
    only: str = ""
    opened: frozenset[int] = frozenset()
    """Records that have a line each, although they could share one."""


@dataclass(frozen=True, slots=True)
class Sought:
    """The entry at which the WAL page stays: the newest one with `key`, or else that of a group at `index`."""

    group: int
    index: int = 0
    key: bytes | None = None


class LabView(NamedTuple):
    """The user's choices in the laboratory: the selected knob or button, and the charted metric."""

    control: str = "load"
    figure: int | None = None
    """None: the one that the last change is about."""
    wanted: tuple[tuple[str, Value], ...] = ()
    """Values of knobs that are requested, but not yet in force."""


@dataclass(frozen=True, slots=True)
class Picture:
    """Everything that is known at `now_ms`, the time of the cursor.

    `newest_ms` is the time of the last frame. `clock_ms` is the wall clock (in a recording, the cursor),
    from which the age of the newest frame follows.
    """

    frame: ClusterFrame | None
    history: History
    events: Sequence[Event] = ()
    now_ms: int = 0
    newest_ms: int = 0
    oldest_ms: int = 0
    epoch_ms: int = 0
    """The zero of the times in the event list."""
    clock_ms: int = 0
    steps: tuple[UndoStep, ...] = ()
    later: Sequence[Event] = ()
    """Events after the cursor. The timeline shows them too, and so does the list while it is open."""
    verdict: TourStatus | None = None
    problem: str | None = None
    actor: str = "you"
    """Who has caused the events of users: `SOMEBODY`, if the reader can only watch."""

    @property
    def names(self) -> NodeNames:
        """The names of the nodes, also before the first frame."""
        return self.frame.names if self.frame else NUMBERED


@dataclass(frozen=True, slots=True)
class View:
    """What the user has selected. `selected` is a node's number, `peer` the other end of a link."""

    mode: Mode = "live"
    page: Page = _FIRST_PAGE
    helped: Page = "main"
    """The page that the help explains, and to which it returns."""
    selected: int = 1
    peer: int = 2
    group: int = 0
    tab: int = 0
    zoomed: bool = False
    readonly: bool = False
    caption: str = ""
    slide: Slide | None = None
    scroll: int = 0
    filter: str = ""
    chosen: int | None = None
    """The number of the selected event while the list of events is open."""
    demo: bool = False
    notice: str = ""
    query: str = FIRST_QUERY
    speed: float = 0.0
    """Speed of a replay; 0 is paused."""
    large: bool = field(default=False, kw_only=True)
    """Whether the ring page is drawn for a projector."""
    messages: MessageView = field(default=MessageView(), kw_only=True)
    sought: Sought | None = field(default=None, kw_only=True)
    prefix: str = field(default="", kw_only=True)
    """The page of keys lists only those that begin with this."""
    hides_contents: bool = field(default=False, kw_only=True)
    """Whether the viewer may not read the keys and values in entries."""
    lab: LabView = field(default=LabView(), kw_only=True)
    explained: tuple[tuple[str, str], ...] = field(default=(), kw_only=True)
    """The words and signs that were on the screen when the help was opened, with their meanings."""
    search: str = field(default="", kw_only=True)
    """The help lists only the lines with these words."""

    def __post_init__(self) -> None:
        """Resolve `page`: choose the default page, and turn the name of a pane into the page "node" with that tab."""
        if self.page == _FIRST_PAGE:
            object.__setattr__(self, "page", "ring" if self.large else "main")
        elif self.page in PANES:
            object.__setattr__(self, "tab", TABS.index(PANES[self.page]))
            object.__setattr__(self, "page", "node")

    @property
    def pane(self) -> str:
        """The name of the pane that a node's page shows."""
        return TABS[self.tab % len(TABS)]

    def shows(self, page: Page) -> bool:
        """Tell whether a page is open. "node", "link" and "overview" each mean one pane of a node's page."""
        if page == "node" or page in PANES:
            return self.page == "node" and self.pane == PANES.get(page, TABS[0])
        return self.page == page

    def turned_to(self, page: Page) -> View:
        """Return this view with `page` open, scrolled to its top, and without a search in the WAL."""
        tab = 0 if page == "node" else self.tab  # "node" means the first pane
        return replace(self, page=page, tab=tab, scroll=0, sought=None)

    def with_slide(self, slide: Slide) -> View:
        """Return this view with a lesson's next slide.

        The page and the large view change only if this slide asks for something else than the previous slide did. So
        the user's own choice stays while the slides ask for the same.
        """
        was_large = self.slide is not None and self.slide.large
        large = self.large if slide.large == was_large else slide.large
        view = replace(self, slide=slide, large=large)
        before = ("main", "") if self.slide is None else (self.slide.page, self.slide.only)
        if (slide.page, slide.only) == before and slide.large == was_large:
            return view
        page: Page = "ring" if large and slide.page == "main" else slide.page
        return replace(view.turned_to(page), zoomed=False, messages=MessageView(only=slide.only))

    @property
    def is_large(self) -> bool:
        """Whether the large view is shown."""
        return self.large and self.page == "ring"

    @property
    def is_for_beginners(self) -> bool:
        """Whether a lesson limits the words on the ring page."""
        return self.page == "ring" and self.slide is not None and self.slide.unknown is not None

    def hides(self, term: str) -> bool:
        """Tell whether the ring page must not show a term, because the lesson explains it later."""
        return self.slide is not None and term in (self.slide.unknown or ())

    @property
    def listing(self) -> bool:
        """Whether the list of events is open, so that the keyboard moves its selection."""
        return self.page == "main" and self.chosen is not None


def nodes_shown(frame: ClusterFrame, view: View, room: int) -> tuple[NodeFrame, ...]:
    """Return the nodes that fit into this many rows. The selected one is always among them."""
    nodes = listed(frame)
    room = max(1, room)
    place = next(
        (index for index, node_frame in enumerate(nodes) if node_frame.node == view.selected), 0
    )
    first = first_shown(place, len(nodes), room)
    return nodes[first : first + room]


class Tally(NamedTuple):
    """The number of nodes in each state."""

    nodes: int
    up: int
    frozen: int
    down: int
    silent: int
    starting: int


def tally(frame: ClusterFrame) -> Tally:
    """Count the nodes by state. A running node is starting until it answers, and silent if it stops answering."""
    states = [node_frame.process.state for node_frame in frame.nodes]
    running = states.count(ProcessState.RUNNING)
    fresh = sum(node_frame.fresh for node_frame in frame.nodes)
    frozen = states.count(ProcessState.FROZEN)
    starting = sum(
        node_frame.process.state is ProcessState.RUNNING and node_frame.snapshot is None
        for node_frame in frame.nodes
    )
    down = len(states) - running - frozen
    return Tally(len(states), fresh, frozen, down, running - fresh - starting, starting)
