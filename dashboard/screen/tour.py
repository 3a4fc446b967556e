"""What the controller needs to know about a tour (`live_tour.py`) or a lesson (`slide_show.py`)."""

from typing import Protocol

from cluster.emulator.status.frames import ClusterFrame
from dashboard.presenter.view import Slide, TourStatus


class Tour(Protocol):
    """A scripted tour for the dashboard. Every method returns at once."""

    @property
    def caption(self) -> str:
        """The next step, and its reason."""

    @property
    def verdict(self) -> TourStatus | None:
        """The results of the tour's writer so far, and at the end of its check."""

    @property
    def is_over(self) -> bool:
        """Whether no step is left."""

    def go_on(self) -> None:
        """Do the next step now."""

    def pause(self) -> None:
        """Pause, or continue."""

    def take_over(self) -> None:
        """Pause, because the user causes a fault."""


class Slides(Protocol):
    """A lesson in presenter mode. Every method returns at once."""

    @property
    def is_finished(self) -> bool:
        """Whether the presenter has gone on from the last slide, so that the dashboard must close."""

    def slide_for(self, frame: ClusterFrame | None) -> Slide:
        """Return the slide at the cursor, for a screen that shows this frame."""

    def turn(self, step: int) -> int | None:
        """Go one slide on (1) or back (-1). Return its moment in Unix ms; None: the present."""

    @property
    def outline(self) -> list[str]:
        """The first words of each slide."""

    def go_to(self, number: int) -> None:
        """Show the slide with this number, from 1, on a cluster in the state that it needs."""

    def take_over(self) -> None:
        """Note that the user changes the cluster. The next slide restores it."""
