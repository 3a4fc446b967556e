"""Runs commands with `--json` in an empty directory, and saves the documents of each in `printed.json`.

It runs on the code of the last release too, so it uses only what that has.
"""

import json
import sys
from pathlib import Path

from click.testing import CliRunner

from dashboard.cli.main import main

LINES = (
    "up -n 3 --detach --data data", "status", "leader show", "leader show --all", "tune", "kv put k v",
    "kv get k", "kv cas k v w", "kv range", "kv del k", "load --seconds 0.2 --history history.jsonl",
    "check history.jsonl --model register", "dlog create events", "dlog ls", "mark note", "node kill n3",
    "node start n3", "disk slow n3", "faults", "disk heal n3", "ls", "config show", "snapshot save backup",
    "snapshot status backup", "down", "runs ls", "replay data", "wal stat data/n1", "wal verify data/n1",
    "wal dump data/n1", "sim run --seeds 1 --jobs 1", "sim replay 1", "test kill.toml --simulated --seed 1",
    "lesson --list", "claims",
)  # fmt: skip
SCENARIO = """\
title = "Kill the leader."
seconds = 3
cluster = { nodes = 3 }
workload = { kind = "register", rate = 40 }
step = [{ at = 1, do = "node kill leader --for 500ms" }]
"""


def documents(line):
    with CliRunner().isolation() as (out, err, _):
        try:
            code = main([*line.split(), "--json"])
        except SystemExit as end:
            code = end.code or 0
        sys.stdout.flush()
        text, errors = out.getvalue().decode(), err.getvalue().decode()
    assert (code, bool(text)) == (0, True), f"{line}\n{text}{errors}"
    while text := text.lstrip():
        document, end = json.JSONDecoder().raw_decode(text)
        yield document
        text = text[end:]


if __name__ == "__main__":
    Path("kill.toml").write_text(SCENARIO)
    printed = {}
    try:
        for line in LINES:
            printed[line] = list(documents(line))
    finally:
        if "down" not in printed:
            main(["down"])
    Path("printed.json").write_text(json.dumps(printed))
