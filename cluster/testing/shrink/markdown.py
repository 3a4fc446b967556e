"""Writes a user's text so that Markdown shows it unchanged."""

import re


def code(text: str) -> str:
    """Return a code span on one line."""
    fence = "`" + max(re.findall("`+", text), default="")
    space = " " if "`" in text else ""
    return fence + space + " ".join(text.splitlines()) + space + fence


def escaped(text: str) -> str:
    """Return plain text on one line."""
    return re.sub(r"[\\`*_\[\]<>&~#|$]", r"\\\g<0>", " ".join(text.splitlines()))
