"""What pages and their commands may use of the controller, which imports them all."""

from collections.abc import Callable
from typing import Literal, Protocol

from cluster.common.names import NodeNames
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.status.frames import ClusterFrame
from dashboard.presenter.screen import PageInputs
from dashboard.presenter.view import Page, View
from dashboard.screen.dialogs import Dialog
from dashboard.screen.event_list import EventList
from dashboard.screen.tour import Slides, Tour
from dashboard.sources.source import FrameSource
from dashboard.sources.timeline import Timeline

Request = Literal["leave", "screenshot", "scenario", "theme", "redraw", "suspend"]
"""What only the app can do."""


class Deck(Protocol):
    """The state that all pages share. `dashboard.screen.controller.Controller` implements it."""

    view: View
    dialog: Dialog | None
    requests: list[Request]
    source: FrameSource
    clock_ms: Callable[[], int]
    time: Timeline
    events: EventList
    tour: Tour | None
    slides: Slides | None

    @property
    def features(self) -> frozenset[str]:
        """The conditions that hold now, out of those that a key can require with `Key.when`."""

    @property
    def frame(self) -> ClusterFrame | None:
        """The frame at the cursor."""

    @property
    def leader(self) -> int | None:
        """The leader of the shown group at the cursor."""

    @property
    def kind(self) -> NodeKind:
        """What the nodes can do."""

    @property
    def names(self) -> NodeNames:
        """The names of the nodes, also before the first frame."""

    @property
    def page_inputs(self) -> PageInputs:
        """What the page shows in addition to the frames."""

    def explain(self) -> tuple[tuple[str, str], ...]:
        """Return the terms, symbols and tabs on the screen, each with its meaning, for the help."""

    def part[Part](self, kind: type[Part]) -> Part:
        """Return the component of this class: `TimeTravel`, `Faults`, `Tuning` or `Messages`."""

    def say(self, text: str) -> None:
        """Show a line for some seconds."""

    def press(self, name: str) -> None:
        """Run the command that a key has on the open page."""

    def leave(self) -> None:
        """End the dashboard, after a question if its cluster would end too."""

    def turn_to(self, page: Page) -> None:
        """Open a page."""

    def go_back(self) -> None:
        """Return to the first screen, or to a node's page if the user came from there."""

    def toggle(self, page: Page) -> None:
        """Open a page, or leave it if it is open."""

    def toggle_large(self) -> None:
        """Open the large view (the ring page for a projector), or return to the page before it."""

    def neighbour(self, node: int, step: int) -> int:
        """Return the node `step` places after `node` in the list, wrapping around at its ends."""

    def select(self, node: int) -> None:
        """Select a node, as a click does."""

    def keep_selection(self) -> None:
        """Keep the selected node, and its peer on the links pane, among the nodes of the shown frame."""
