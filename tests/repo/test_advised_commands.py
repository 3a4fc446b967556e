"""The real command line accepts every `raftdeck …` command that a message or a hint advises."""

import ast
import re
import shlex

import click
import pytest

from dashboard.cli.main import VERBS
from tests.repo.command_lines import parse
from tests.support.paths import ROOT

UNKNOWN = "\N{REPLACEMENT CHARACTER}"
"""Stands for a value that is computed at run time."""
ADVICE = re.compile(
    r"(?:(?<=: )|(?<=[`\"(])|(?<=\bsee )|(?<=\buse )|(?<=\bwith )|(?<=&& )|(?<=  )|^)"
    r"raftdeck ([a-z][a-z-]*(?: (?:'[^']*'|(?:[^\s;`\")'.,]|[.,](?=\S))+))*)"
)
PROSE = re.compile(r" (?:(?:and|or|to|shows|saves|removes|would|is|was|needs) |[>(]).*")


def texts(node):
    """Yield all strings but docstrings."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(x.value if isinstance(x, ast.Constant) else UNKNOWN for x in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value.replace("{}", UNKNOWN)
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            if getattr(child, "arg", "") != "example":  # the tests of the help have these
                yield from texts(child)


def advised(source):
    for text in texts(ast.parse(source)) if "raftdeck " in source else ():
        for found in ADVICE.finditer(text):
            # At the start of a string or after a colon, the word may be the subject of a sentence.
            if found[1].split()[0] in VERBS or re.search(
                r"(see|run|with|use): $", text[: found.start()]
            ):
                yield PROSE.sub("", found[1])


def refusal(line):
    """Return why the command line refuses a command. The reader fills in placeholders and a missing last value."""
    words = shlex.split(line)
    try:
        parse([x.replace(UNKNOWN, "") if x.startswith("-") else x for x in words])
    except click.MissingParameter, click.BadOptionUsage:
        return ""
    except click.UsageError as error:
        text = error.format_message()
        is_value = isinstance(error, click.BadParameter) and any(x.isupper() for x in words)
        return "" if UNKNOWN in text or is_value else text
    return ""


@pytest.mark.long(3, core=True)
def test_every_advised_command_is_parsed(home):
    found = {
        (line, path.relative_to(ROOT))
        for package in ("wal", "node", "cluster", "dashboard")
        for path in (ROOT / package).rglob("*.py")
        for line in advised(path.read_text(encoding="utf-8"))
    }
    assert len(found) > 200
    wrong = [f"{path}: {line}: {why}" for line, path in sorted(found) if (why := refusal(line))]
    assert not wrong, "\n".join(wrong)


@pytest.mark.long(1)
@pytest.mark.parametrize(
    "line", ["stat", "node revive {x}", "status --until {x}", "up --nodes many"]
)
def test_wrong_advice_is_found(home, line):
    [found] = advised(f'fail(f"no luck; see: raftdeck {line}; good bye")')
    assert refusal(found)
