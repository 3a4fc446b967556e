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
    lines, blocks = text.splitlines(), []
    rule = _wrapped("---", width)
    for token in Markdown(text).parsed:
        if token.level or token.map is None:
            continue
        source = _with_named_links("\n".join(lines[slice(*token.map)]), name_of)
        if token.type == "fence":
            blocks.append(f"{rule}\n{token.content}{rule}")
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
        label, target = link["label"], link["target"]
        if "://" in target:
            return f"{label} ({target})"
        if not (file := target.partition("#")[0]):
            return label
        return f"{'Picture: ' if link['picture'] else ''}{label} (`{name_of(file)}`)"

    return re.sub(r"(?P<picture>!?)\[(?P<label>[^\[\]]+)\]\((?P<target>[^\s)]+)\)", named, source)


def _table(source: str, width: int) -> str:
    """Return a table, or a list of its rows if the columns are so narrow that Rich cuts words.

    A table with line breaks in its cells also becomes a list, because Rich drops them.
    """
    if "<br>" not in source and (table := _wrapped(source, width)).count("…") == source.count("…"):
        return table
    rows = list[list[str]]()
    for token in Markdown(source).parsed:
        if token.type == "tr_open":
            rows.append([])
        elif token.type == "inline":
            rows[-1].append(token.content.replace("<br>", "  \n  "))
    labels = [f"*{heading}*: " if heading else "" for heading in rows[0]]
    items = [
        "  \n  ".join(label + cell for label, cell in zip(labels, row, strict=True) if cell)
        for row in rows[1:]
    ]
    return _wrapped("\n".join(f"- {item}" for item in items), width)


def _wrapped(source: str, width: int) -> str:
    theme = Theme({"markdown.code": "cyan"})  # without Rich's black background
    console = Console(width=width, force_terminal=True, theme=theme)
    with console.capture() as capture:
        console.print(Markdown(source))
    lines = capture.get().splitlines()
    return "\n".join(line.rstrip() for line in lines if click.unstyle(line).strip())
