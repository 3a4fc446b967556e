"""Measures, pads and cuts text by the cells of a terminal: 日 takes two, and a combining accent none."""

import textwrap


def cells(text: str) -> int:
    """Return the width of a text."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len  # slow to import

    return cell_len(text)


def ljust(text: str, width: int) -> str:
    """Fill a text with spaces on its right."""
    return text + " " * (width - cells(text))


def rjust(text: str, width: int) -> str:
    """Fill a text with spaces on its left."""
    return " " * (width - cells(text)) + text


def center(text: str, width: int) -> str:
    """Fill a text with spaces on both sides."""
    return text.center(width - cells(text) + len(text))


def head(text: str, width: int) -> str:
    """Return the beginning of a text that fits a width."""
    from rich.cells import set_cell_size

    return text if cells(text) <= width else set_cell_size(text, width)


def clip(text: str, width: int) -> str:
    """Cut a text to a width, and show that it was cut."""
    return text if cells(text) <= width else head(text, width - 1) + "…"


def shorten(text: str, width: int) -> str:
    """Return as many of the first words as fit one line, and show if more follow."""
    text = " ".join(text.split())
    return text if cells(text) <= width else head(wrap(text, width - 2)[0], width - 2) + " …"


def wrap(text: str, width: int, indent: str = "", *, break_long_words: bool = True) -> list[str]:
    """Break a text at spaces, by its characters. All lines but the first begin with `indent`."""
    return textwrap.wrap(
        text,
        max(width, 1),
        subsequent_indent=indent,
        break_long_words=break_long_words,
        break_on_hyphens=False,
    )
