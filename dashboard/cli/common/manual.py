"""Tells the reader of a help text or an error how to open the pages that it names."""

import re
from typing import Final

_PAGE: Final = r"(?<![\w/])docs/((?:how-to|explanation|reference)/[\w-]+)\.md"


def reading_commands(text: str) -> list[str]:
    """Return the command that shows each page of the manual that `text` names."""
    return [f"raftdeck docs {page}" for page in dict.fromkeys(re.findall(_PAGE, text))]


def with_reading_commands(error: str) -> str:
    """Tell the reader of an error how to open the pages of the manual that it names.

    A page in parentheses is replaced by its `raftdeck docs` command. For other pages, that command is appended.
    """
    error = re.sub(rf"\({_PAGE}\)", r"(raftdeck docs \1)", error)
    return error + "".join(f" ({command})" for command in reading_commands(error))
