"""Stores the exact counts of calls, and compares new counts with the stored ones.

`scripts/test` fails if an exact count is more than 2 % above `tests/repo/counts.json`, and names the functions that grew. It
compares calls of ordinary functions with every Python. Built-ins, comprehensions and generators count only with the minor
version that stored the file, because later versions inline some of them. A count that falls does not fail the test. Store the
counts with Python 3.14 after an intended increase, and also after a decrease, so that the test protects the gain:

    .venv/bin/python -m scripts.counts

Fewer calls are not always fewer instructions. To check, run the same cases under callgrind before and after a change, and
compare the lines `Collected`. The total includes the imports and the simulator, so look at the difference.

    PYTHONHASHSEED=0 valgrind --tool=callgrind --callgrind-out-file=/dev/null .venv/bin/python -m cluster.bench.counts.exact --plain

`--plain` switches the profile function off, because it would add its own instructions to each call.
"""

import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path

import click
import msgspec

from cluster.bench.counts.exact import Count, exact_counts

COMMAND = ".venv/bin/python -m scripts.counts"
STORED = Path(__file__).resolve().parents[1] / "tests/repo/counts.json"
GROWTH_PERCENT_MAX = 2
_NAMES_MAX = 10


class Counts(msgspec.Struct, frozen=True):
    """All counts, and the version of Python that has counted, such as `cpython-314`."""

    python: str
    counts: list[Count]


def measure() -> Counts:
    """Count with the present code."""
    return Counts(sys.implementation.cache_tag, exact_counts())


def growth(old: Counts, new: Counts) -> Iterator[str]:
    """Describe each count that has grown too much. Between versions of Python, only functions are comparable."""
    for before, now in zip(old.counts, new.counts, strict=True):
        yield from _growth(now, "calls of functions", before.functions, now.functions)
        if old.python == new.python:
            everything = before.functions | before.others, now.functions | now.others
            yield from _growth(now, "calls of all kinds", *everything)


def _growth(of: Count, what: str, old: Mapping[str, int], new: Mapping[str, int]) -> Iterator[str]:
    before, now = sum(old.values()), sum(new.values())
    if 100 * now > (100 + GROWTH_PERCENT_MAX) * before:
        yield f"{of.case}, {of.who}: {what} grew from {before / of.times:g} to {now / of.times:g}"
        for name, more in (Counter(new) - Counter(old)).most_common(_NAMES_MAX):
            yield f"  +{more / of.times:g} {name}"


@click.command()
def main() -> None:
    """Count the calls in the simulator, and rewrite tests/repo/counts.json."""
    STORED.write_bytes(
        msgspec.json.format(msgspec.json.encode(measure(), order="deterministic")) + b"\n"
    )
    print(f"wrote {STORED}")


if __name__ == "__main__":
    main()
