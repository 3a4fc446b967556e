"""The JSON fields of the public surface (`scripts.surface`), as a small real cluster gives them."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import tempfile
from collections.abc import Callable, Iterable, Iterator
from typing import Final
from unittest import mock

Run = Callable[[list[str]], int]

LINES: Final = (
    "up -n 3 --detach --data data", "status", "leader show", "leader show --all", "kv put k v", "kv get k",
    "kv cas k v w", "kv range", "kv del k", "load --seconds 0.2 --history history.jsonl",
    "check history.jsonl --model register", "dlog create events", "dlog ls", "mark note", "node kill n3", "node start n3",
    "disk slow n3", "faults", "disk heal n3", "ls", "config show", "snapshot save backup",
    "snapshot status backup", "down", "runs ls", "replay data", "wal stat data/n1", "wal verify data/n1",
    "wal dump data/n1", "sim --seeds 1 --jobs 1 --corpus corpus.json",
    "sim run --seeds 1 --jobs 1", "sim replay 1", "lesson --list", "claims",
)  # fmt: skip
"""They run in this order, each with `--json`."""
_DATA_KEY: Final = re.compile(r"[^a-z_]*|n[0-9]+|.*[^\w].*")
"""A key that is a value, such as the number of a node."""


def documents(run: Run) -> dict[str, list[object]]:
    """Return the documents that each line prints. A line that fails is left out."""
    found: dict[str, list[object]] = {}
    with (
        tempfile.TemporaryDirectory(prefix="surface-") as home,
        contextlib.chdir(home),
        mock.patch.dict(os.environ, _private(home)),
    ):
        try:
            for line in LINES:
                code, text = _output(run, [*line.split(), "--json"])
                if code == 0:
                    found[line] = list(_parse(text))
        finally:
            if "down" not in found:
                _output(run, ["down"])
    return found


def _private(home: str) -> dict[str, str]:
    names = ("XDG_RUNTIME_DIR", "XDG_STATE_HOME", "XDG_CONFIG_HOME")
    return dict.fromkeys(names, home)


def _output(run: Run, arguments: list[str]) -> tuple[object, str]:
    out = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
    with contextlib.redirect_stdout(out):
        try:
            code: object = run(arguments)
        except SystemExit as end:
            code = end.code or 0
    out.seek(0)
    return code, out.read()


def _parse(text: str) -> Iterator[object]:
    while text := text.lstrip():
        document, end = json.JSONDecoder().raw_decode(text)
        yield document
        text = text[end:]


def _paths(value: object, path: str = "") -> Iterator[tuple[str, bool]]:
    """Yield the path of every value, and whether it is empty."""
    yield path, value in (None, [], {})
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _paths(inner, f"{path}.{'*' if _DATA_KEY.fullmatch(key) else key}")
    elif isinstance(value, list):
        for inner in value:
            yield from _paths(inner, f"{path}.[]")


def json_facts(run: Run) -> set[str]:
    """Return a fact for every field."""
    return {
        f"json {line} | {path}"
        for line, printed in documents(run).items()
        for document in printed
        for path, _ in _paths(document)
        if path and path[-1] not in "]*"
    }


def missing(facts: Iterable[str], found: dict[str, list[object]]) -> list[str]:
    """Return the facts whose field is gone. One inside a value that is null or empty this time is not."""
    paths = {line: {x for one in printed for x in _paths(one)} for line, printed in found.items()}
    gone = []
    for fact in facts:
        if fact.startswith("json "):
            line, _, path = fact.removeprefix("json ").partition(" | ")
            seen = paths.get(line, set())
            nearest = path
            while nearest and not {(nearest, True), (nearest, False)} & seen:
                nearest = nearest.rpartition(".")[0]
            if nearest != path and (not nearest or (nearest, False) in seen):
                gone.append(fact)
    return gone
