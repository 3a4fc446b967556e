"""Reads the sequence diagrams of a report."""

from __future__ import annotations

import re
from itertools import count

NUMBERS = count(1)


def titles(page):
    return re.findall(r"<summary>(.*)</summary>", page)
