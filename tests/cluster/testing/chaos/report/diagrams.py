"""Reads the sequence diagrams of a report."""

import re
from itertools import count

NUMBERS = count(1)


def titles(page):
    return re.findall(r"<summary>(.*)</summary>", page)
