"""What can be checked of the docs without running them. tests/repo/test_pages.py runs them."""

import os
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import click
import pytest

from dashboard.cli.main import raftdeck
from scripts import reference
from tests.repo.command_lines import calls_in, parse
from tests.repo.pages import PAGES, Block, Command, commands_of, name_of, steps_of
from tests.support.paths import ROOT


@pytest.mark.long(1, core=True)
def test_the_reference_is_current():
    texts = {path.name: path.read_text("utf-8") for path in reference.DIRECTORY.glob("*.md")}
    written = {name: text for name, text in texts.items() if text.startswith(reference.NOTICE)}
    wanted = reference.pages()
    stale = sorted(name for name in written | wanted if texts.get(name) != wanted.get(name))
    assert not stale, f"run: {reference.COMMAND}"


@pytest.mark.parametrize(
    ("page", "row"),
    [
        ("faults", r"`--topic` .* text.* 249 characters"),
        ("faults", r"`--peer` .*\(#selectors\)"),
        ("faults", r"`--id` .* 1 or more"),
        ("faults", r"`--odds` .* 1 to 100"),
        ("knobs", r"`--client-region` .* none \|  \| yes"),
    ],
)
def test_a_generated_row_has_the_values_that_its_option_takes(page, row):
    assert re.search(
        rf"^\| {row} \|$", (reference.DIRECTORY / f"{page}.md").read_text("utf-8"), re.M
    )


def test_every_option_of_a_command_has_a_meaning():
    page = (reference.DIRECTORY / "commands.md").read_text("utf-8")
    assert not re.findall(r"^\| `.*` \| *[\[|].*", page, re.M)


def test_the_page_of_formats_names_every_json_schema():
    schema = re.compile(r"raftdeck\.[a-z-]+/\d+")
    files = [x for name in ("cluster", "dashboard", "node") for x in (ROOT / name).rglob("*.py")]
    written = {name for path in files for name in schema.findall(path.read_text("utf-8"))}
    assert "raftdeck.test/1" in written
    listed = schema.findall((ROOT / "docs/reference/formats.md").read_text("utf-8"))
    assert sorted(written - set(listed)) == []


@cache
def prose_of(page: Path) -> str:
    return re.sub(r"^```.*?^```", "", page.read_text("utf-8"), flags=re.M | re.S)


def links_of(page: Path) -> Iterator[tuple[Path, str]]:
    """Yield the file and the anchor of each link that stays in the repository."""
    for target in re.findall(r"\]\(([^)\s:]+)\)", re.sub(r"`[^`\n]*`", "", prose_of(page))):
        file, _, anchor = target.partition("#")
        yield (page.parent / file).resolve() if file else page, anchor


def broken_links(page: Path) -> Iterator[str]:
    for file, anchor in links_of(page):
        if not file.exists():
            yield file.name
        elif anchor:
            headings = re.findall(r"^#+ (.*)", prose_of(file), re.M)
            if anchor not in [
                re.sub(r"[^\w -]", "", h.lower()).replace(" ", "-") for h in headings
            ]:
                yield f"{file.name}#{anchor}"


def test_no_link_is_broken():
    assert [(name_of(page), link) for page in PAGES for link in broken_links(page)] == []


def test_a_broken_link_is_noticed(tmp_path: Path):
    (tmp_path / "a.md").write_text("# One, two\n[a](a.md#one-two) [b](b.md) [c](#three)\n")
    assert list(broken_links(tmp_path / "a.md")) == ["b.md", "a.md#three"]


def test_the_index_links_every_page():
    index = ROOT / "docs" / "README.md"
    linked = {index, *(file for file, _ in links_of(index))}
    assert [name_of(page) for page in PAGES[1:] if not {page, page.parent} & linked] == []


def mistakes(page: Path) -> Iterator[str]:
    changes_code = "\n```diff\n" in page.read_text("utf-8")  # then its verbs may not exist yet
    for command in commands_of(page):
        if changes_code and command.is_run:
            continue
        program = command.bare.split()[0]
        if program.startswith("scripts/") and not os.access(ROOT / program, os.X_OK):
            yield f"{program} is no program"
        for arguments in calls_in(command.bare):
            try:
                parse(arguments)
            except click.UsageError as error:
                yield f"{command.bare}: {error.format_message()}"


@pytest.mark.long(1, core=True)
def test_click_accepts_every_command_also_those_that_no_test_runs():
    assert [(name_of(page), mistake) for page in PAGES for mistake in mistakes(page)] == []


def unknown_words(text: str) -> Iterator[str]:
    """Yield the commands within sentences whose verbs or options do not exist. They may be incomplete."""
    for mention in re.findall(r"`raftdeck ([^`]+)`", text):
        command: click.Command | None = raftdeck
        words = mention.split()
        while isinstance(command, click.Group) and words and re.fullmatch(r"[a-z][\w-]*", words[0]):
            command = command.get_command(click.Context(command), words.pop(0))
        params = command.params if command else []
        known = {"--help", *(flag for each in params for flag in each.opts + each.secondary_opts)}
        flags = {word for word in words if re.fullmatch(r"--[a-z-]+", word)}
        if command is None or (flags - known and not isinstance(command, click.Group)):
            yield mention


def test_the_verbs_and_options_within_sentences_exist():
    wrong = "`raftdeck kv pot` `raftdeck up --nod 3`"
    assert len(list(unknown_words(f"{wrong} `raftdeck kv put KEY --json`"))) == 2
    assert [(name_of(page), one) for page in PAGES for one in unknown_words(prose_of(page))] == []


@pytest.mark.parametrize(
    "line",
    [
        "raftdeck kv pot a b",
        "raftdeck up -d && raftdeck up --engine paper  # not tested: hours",
        "export A=$(raftdeck status --jason)",
        "echo | A=1 raftdeck node kill > out",
        "scripts/nothing",
    ],
)
def test_a_wrong_command_is_noticed(line: str, tmp_path: Path):
    (tmp_path / "a.md").write_text(f"Try:\n\n    raftdeck ls\n    {line}\n")
    assert len(list(mistakes(tmp_path / "a.md"))) == 1


def test_the_steps_of_a_page_are_found_in_their_order():
    page = (
        "A table:\n\n    one  two\n\n```console\n$ ls\na\n```\n\nSave `a.toml`:\n\n```toml\nb\n```\n"
        "\n    echo\n    raftdeck up\n\n```python\nif a:\n\n    raftdeck = 1\n```\n"
    )
    assert list(steps_of(page)) == [
        Command("ls", ("a",)),
        Block("toml", "b\n", "a.toml"),
        Command("echo"),
        Command("raftdeck up"),
        Block("python", "if a:\n\n    raftdeck = 1\n", None),
    ]
    assert Command("ls  # not tested:").is_run, "a mark needs its reason"
