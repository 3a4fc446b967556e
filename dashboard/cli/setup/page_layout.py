"""Lays out a page of the manual for a terminal. Rich wraps the prose; code stays as it is, for copying."""

import re
import textwrap
from collections.abc import Callable

import click
from rich.console import Console
from rich.markdown import Markdown
from rich.theme import Theme


def laid_out(text: str, name_of: Callable[[str], str], width: int) -> str:
    """Return Markdown as styled text. `name_of` gives the name to show for the file that a link leads to."""
    lines = text.splitlines()
    blocks = []
    horizontal_rule = _wrapped("---", width)
    for token in Markdown(text).parsed:
        # Only the opening token of a top-level block counts. Its `map` is the block's range of lines.
        if token.level or token.map is None:
            continue
        start, end = token.map
        source = _with_named_links("\n".join(lines[start:end]), name_of)
        # Code must not be wrapped. A "fence" is a block in backticks, and a "code_block" an indented one.
        if token.type == "fence":
            blocks.append(f"{horizontal_rule}\n{token.content}{horizontal_rule}")
        elif token.type == "code_block":
            blocks.append(textwrap.indent(token.content.rstrip(), "    "))
        elif token.type == "table_open":
            blocks.append(_table(source, width))
        elif token.type != "html_block":
            blocks.append(_wrapped(source, width))
    return "\n\n".join(blocks)


def _with_named_links(source: str, name_of: Callable[[str], str]) -> str:
    """Replace the target of each link with the name that `raftdeck docs` takes."""

    def named(link: re.Match[str]) -> str:
        """Return the text that replaces one link."""
        label = link["label"]
        target = link["target"]
        if "://" in target:
            return f"{label} ({target})"
        file = target.partition("#")[0]
        if not file:  # the link leads to a section of the same page
            return label
        text = f"{label} (`{name_of(file)}`)"
        return f"Picture: {text}" if link["picture"] else text

    return re.sub(r"(?P<picture>!?)\[(?P<label>[^\[\]]+)\]\((?P<target>[^\s)]+)\)", named, source)


def _table(source: str, width: int) -> str:
    """Render a Markdown table for the terminal: as a table if that loses nothing, and else as a list of its rows.

    In a table, Rich cuts the words that do not fit into a column, and drops the line breaks (<br>) in cells.
    """
    if "<br>" not in source:
        table = _wrapped(source, width)
        has_cut_words = table.count("…") != source.count("…")  # Rich ends a cut word with "…"
        if not has_cut_words:
            return table
    return _wrapped(_table_as_list(source), width)


def _table_as_list(source: str) -> str:
    """Convert a Markdown table into a Markdown list: one item for each row, and one line for each cell."""
    line_break = "  \n  "  # a hard break, and the indentation of a list item
    rows: list[list[str]] = []
    for token in Markdown(source).parsed:
        if token.type == "tr_open":
            rows.append([])
        elif token.type == "inline":
            rows[-1].append(token.content.replace("<br>", line_break))
    headings, *body = rows
    labels = [f"*{heading}*: " if heading else "" for heading in headings]
    items = []
    for row in body:
        cells = [label + cell for label, cell in zip(labels, row, strict=True) if cell]
        items.append(f"- {line_break.join(cells)}")
    return "\n".join(items)


def _wrapped(source: str, width: int) -> str:
    """Render Markdown with Rich at `width` columns, without blank lines."""
    theme = Theme({"markdown.code": "cyan"})  # without Rich's black background
    console = Console(width=width, force_terminal=True, theme=theme)
    with console.capture() as capture:
        console.print(Markdown(source))
    lines = capture.get().splitlines()
    return "\n".join(line.rstrip() for line in lines if click.unstyle(line).strip())
