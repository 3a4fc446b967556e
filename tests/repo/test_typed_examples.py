"""The Python examples of the manual pass mypy, outside of the checkout and without its settings."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.repo.pages import PAGES, Block, name_of, steps_of
from tests.support.paths import ROOT

OPTIONS = ["--strict", "--allow-untyped-defs", "--allow-untyped-calls", "--config-file="]
"""A pytest function needs no annotations, but its body is checked."""
NOT_INSTALLED = '# mypy: disable-error-code="import-not-found,import-untyped"\n'
"""The clients of other servers import their libraries, which raftdeck does not depend on."""


def examples() -> Iterator[tuple[str, str | None, str]]:
    """Yield the origin, the file name if the page gives one, and the text of each example."""
    for path in sorted((ROOT / "docs" / "examples").rglob("*.py")):
        lenience = (
            NOT_INSTALLED
            if path.parent.name in ("faults", "findings", "rabbitmq", "search")
            else ""
        )
        yield name_of(path), None, lenience + path.read_text(encoding="utf-8")
    for page in PAGES:
        if page.parent == ROOT / "docs" / "reference" / "python":
            continue  # signatures, and copies of docs/examples/python
        for number, step in enumerate(steps_of(page.read_text(encoding="utf-8"))):
            if isinstance(step, Block) and step.language == "python":
                yield f"{name_of(page)} step {number}", step.file, step.text


@pytest.mark.long(30)
def test_the_examples_of_the_manual_pass_mypy(tmp_path):
    for origin, file, text in examples():
        path = tmp_path / (file or "")
        if path.exists():  # only a file with its own name can be imported by another example
            path = tmp_path / (re.sub(r"\W", "_", origin) + ".py")
        path.write_text(text, encoding="utf-8")
    count = len(list(tmp_path.iterdir()))
    assert count > 30
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONSAFEPATH"}
    command = [sys.executable, "-m", "mypy", *OPTIONS, "."]
    done = subprocess.run(
        command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
    )
    assert f"no issues found in {count} source files" in done.stdout, done.stdout + done.stderr
