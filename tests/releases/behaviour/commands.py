"""Runs the commands of a case on one side, and reduces what they did to facts that do not depend on timing.

A fact is an exit code, an exact output, the type of a JSON field, a verdict, or a file. New code may add fields, checks,
and files in raftdeck's own directories. Text for people is not compared.
"""

import json
import re
from typing import NamedTuple

from tests.releases.behaviour.sides import write_files
from tests.support.homes import fresh_home

EXACT_FIELDS = ("schema", "verdict", "valid", "seed", "seeds", "scenario")
_DATA_KEY = re.compile(r"[^a-z]*|n\d+|.*\W.*")
"""A key that is a value, such as the number of a node."""
_COUNTERS = (".by", ".by_f", ".by_f.*", ".effects", ".coverage.operations")
"""These maps have a key only for what happened in a run."""
_OMITTED_IF_EMPTY = ("notes",)
"""A busy machine gives a run a note about its rate."""


class Step(NamedTuple):
    line: str
    code: int = 0
    """What the step is meant to exit with. If neither side does, it has tested nothing."""
    is_exact: bool = False
    """Compare all of stdout. Otherwise only the output of `--json` counts."""


class Case(NamedTuple):
    files: dict[str, str]
    steps: list[Step]


def json_facts(value, path):
    """Yield (path, fact). The items of a list share a path, except for named checks."""
    if isinstance(value, dict):
        for key, inner in value.items():
            is_value = _DATA_KEY.fullmatch(key) or path.endswith(_COUNTERS)
            yield from json_facts(inner, f"{path}.{'*' if is_value else key}")
    elif isinstance(value, list):
        for inner in value:
            name = inner["name"] if path.endswith(".checks") else "*"
            yield from json_facts(inner, f"{path}.{name}")
    if path.rpartition(".")[2] in EXACT_FIELDS and not isinstance(value, dict | list):
        yield path, json.dumps(value)
    elif value is None:
        yield path, None
    else:
        yield path, "number" if type(value) in (int, float) else type(value).__name__


def changed_fields(old, new):
    """Yield (path, old facts, new facts) for each field of the old documents that is gone or has changed.

    Timing decides whether a list or a map is empty, and whether a value is null, so those hide what is inside them.
    """
    before, after = {}, {}
    for facts, documents in ((before, old), (after, new)):
        for document in documents:
            for path, fact in json_facts(document, ""):
                facts.setdefault(path, set()).update([] if fact is None else [fact])
    for path, facts in sorted(before.items()):
        parent, _, key = path.rpartition(".")
        if path in after:
            if facts and after[path] and facts != after[path]:
                yield path, sorted(facts), sorted(after[path])
        elif not path or (after.get(parent) and key not in ("*", *_OMITTED_IF_EMPTY)):
            yield path, sorted(facts), "missing"


def documents_in(text):
    while text := text.lstrip():
        document, end = json.JSONDecoder().raw_decode(text)
        yield document
        text = text[end:]


def files_in(directory, given):
    """Return the state of each file and folder. Inside a node's directory, timing decides what exists."""
    found = {}
    for path in directory.rglob("*"):
        name = str(path.relative_to(directory))
        if name in given:
            found[name] = "unchanged" if path.read_text() == given[name] else "changed"
        elif not re.search(r"__pycache__|/n\d+/|/recording/", name):
            found[re.sub(r"\d+", "0", name)] = "present"
    return found


def observe(side, case):
    """Run all steps, also after a failure, because the last one may stop a cluster. Return them, and the files."""
    with fresh_home() as home:
        (directory := home / "work").mkdir()
        write_files(case.files, directory)
        return [side.run(x.line, directory) for x in case.steps], files_in(directory, case.files)
