"""What the controller asks the user. `dashboard.screen.modals` shows each as a modal screen."""

from collections.abc import Callable
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Prompt:
    """A line of text that begins as `text`. `then` takes what was entered."""

    title: str
    text: str
    then: Callable[[str], None]
    example: str = ""


@dataclass(frozen=True, slots=True)
class Question:
    """A question whose default is no. `then` runs after a yes."""

    text: str
    detail: str
    then: Callable[[], None]


@dataclass(slots=True)
class Menu:
    """The open fault menu. `node` is its target, which stays even if that node is removed and the selection moves."""

    node: int
    has_region: bool = field(default=False, kw_only=True)
    """Whether the verbs apply to the node's whole region."""
    page: int = field(default=0, kw_only=True)


@dataclass(frozen=True, slots=True)
class Palette:
    """The command palette. A verb without a selector applies to `node`. It begins with `text`."""

    node: int
    text: str = ""


Dialog = Prompt | Question | Menu | Palette
