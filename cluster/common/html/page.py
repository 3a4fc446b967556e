"""Renders HTML pages from `templates/`. Each page extends `page.html`, and needs no other file.

Callers pass plain values and never markup, so Jinja2 escapes every text. A chart is a list of `Element`s.
"""

import functools
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from jinja2 import Environment


@dataclass(frozen=True, slots=True)
class Element:
    """An element of an SVG chart. `tag` must not come from a user."""

    tag: str
    attributes: Mapping[str, object]
    text: str
    tooltip: str


def element(
    tag: str, classes: str = "", text: str = "", *, tooltip: str = "", **attributes: str | float
) -> Element:
    """Return an SVG element with CSS classes. Coordinates are rounded to a tenth of a pixel."""
    rounded = {name: x if isinstance(x, str) else round(x, 1) for name, x in attributes.items()}
    return Element(tag, {"class": classes or None, **rounded}, text, tooltip)


def render(template: str, **values: object) -> str:
    """Return the page that a template makes of the values."""
    return _environment().get_template(template).render(values)


@functools.cache
def _environment() -> Environment:
    import jinja2  # only here, because most processes that import this module make no page

    return jinja2.Environment(
        loader=jinja2.PackageLoader(__name__.rpartition(".")[0]),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
