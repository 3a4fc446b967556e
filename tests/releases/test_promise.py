"""What the manual of the last release shows still works, unless the changelog has an upgrade step for it.

An upgrade step follows "To upgrade" in a newer entry. It has the name in backticks, as a failure here prints it.
"""

import ast
import inspect
import json
import os
import re
import subprocess
import sys
from dataclasses import replace
from functools import cache

import click
import pytest
import raftdeck

from cluster.emulator.faults.table import ACTIONS_BY_COMMAND
from cluster.emulator.faults.verbs import Verbs, signature_of
from dashboard.cli.main import raftdeck as root_command
from tests.releases.history import HERE, RELEASES, ROOT, check_out, git, skip_without
from tests.repo.command_lines import calls_in, parse
from tests.repo.pages import Block, Command, steps_of

LAST = RELEASES[-1]
ADVICE = "restore these, or give each an upgrade step in CHANGELOG.md"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    """A directory with the release's changelog and its documentation for users."""
    skip_without(LAST)
    directory = tmp_path_factory.mktemp("release")
    files = git("archive", LAST, "README.md", "CHANGELOG.md", "docs", ":!docs/contributing")
    subprocess.run(["tar", "-x", "-C", directory], input=files, check=True)
    return directory


def pages(release, pattern="docs/**/*.md"):
    return [path.read_text("utf-8") for path in sorted(release.glob(pattern))]


def manual(release):
    return pages(release, "README.md") + pages(release)


def spans(text):
    return set(re.findall(r"`([^`\n]+)`", text))


def upgraded(changelog, released_changelog):
    """Return the names in the upgrade steps of the entries that the release did not have."""
    newer = changelog[: changelog.index(re.search(r"^## \S+", released_changelog, re.M)[0])]
    return spans("".join(re.findall(r"^To upgrade.*?(?=^#|\Z)", newer, re.M | re.S)))


@pytest.fixture
def excused(release):
    return upgraded(*((x / "CHANGELOG.md").read_text("utf-8") for x in (ROOT, release)))


def test_only_an_upgrade_step_of_a_newer_entry_excuses_a_name():
    old = "## [1.0.0] - 2030-01-01\nTo upgrade: `a`\n"
    new = "## [1.1.0] - 2030-01-02\nTo upgrade:\n\n- `b`\n\n### Removed\n- `c`\n"
    assert upgraded(new + old, old) == {"b"}


# ---- commands and options ----------------------------------------------------------------------


def documented_commands(release):
    """Yield the words of each command, and the text that has its options."""
    (commands,) = pages(release, "docs/reference/commands.md")
    for words, text in re.findall(r"^#+ raftdeck\b(.*)\n((?:(?!#).*\n)*)", commands, re.M):
        yield words.split(), " ".join(re.findall(r"^\| `(-.*?)` \|", text, re.M))
    (faults,) = pages(release, "docs/reference/faults.md")
    for group, text in re.findall(r"^## ([a-z]+)\n((?:(?!#).*\n)*)", faults, re.M):
        for verb, options in re.findall(r"^\| `([\w-]+)` \|.*?\|(.*?)\|", text, re.M):
            yield [group, verb], f"{options} --seed --cluster --json"


@cache
def lost_commands(release):
    lost, documented = set(), list(documented_commands(release))
    assert len(documented) > 150, "the layout of the reference has changed"
    for words, text in documented:
        command, name = root_command, " ".join(["raftdeck", *words])
        for word in words:
            is_group = isinstance(command, click.Group)
            command = command.get_command(click.Context(command), word) if is_group else None
        if command is None:
            lost.add(name)
        else:
            flags = {flag for x in command.params for flag in x.opts + x.secondary_opts}
            lost |= {
                f"{name} {x}" for x in re.findall(r"(?<![^\s`])--?\w[\w-]*", text) if x not in flags
            }
    return lost


def test_every_command_and_option_exists(release, excused):
    assert sorted(lost_commands(release) - excused) == [], ADVICE


def is_retired(command, release):
    """Tell whether a line uses a lost command or option, for which the test above demands an upgrade step."""
    return any({*name.split()} <= {*command.bare.split()} for name in lost_commands(release))


@pytest.mark.long(1, core=True)
def test_every_command_line_is_accepted(release, excused):
    refused = {}
    for step in (step for page in manual(release) for step in steps_of(page)):
        if isinstance(step, Command) and step.bare not in excused and not is_retired(step, release):
            for arguments in calls_in(step.bare):
                try:
                    parse(arguments)
                except click.UsageError as error:
                    refused[step.bare] = error.format_message()
    assert refused == {}, ADVICE


# ---- Python names ------------------------------------------------------------------------------


def has_member(cls, name):
    """An instance also has the annotated attributes, and those that a constructor sets."""
    return hasattr(cls, name) or any(
        name in inspect.get_annotations(base)
        or (
            inspect.isfunction(base.__init__)
            and name in inspect.unwrap(base.__init__).__code__.co_names
        )
        for base in cls.__mro__
    )


def signature_today(thing, member):
    """Return None if the method is gone. The methods of faults are made on demand, from their table."""
    if member and issubclass(thing, Verbs):
        group = thing.__name__.removesuffix("Verbs").lower()
        if action := ACTIONS_BY_COMMAND.get(f"{group} {member.replace('_', '-')}"):
            return signature_of(action)
    function = getattr(thing, member, None) if member else thing
    return function and inspect.signature(function)


def takes(today, signature):
    """Tell whether today's signature takes the longest and the shortest call of a documented signature."""
    source = re.sub(r"^(@\w+\n)?(async )?(def )?", "def ", signature.strip())
    old = ast.parse(f"{source}: ...").body[0].args
    today = today.replace(parameters=[x for x in today.parameters.values() if x.name != "self"])
    names = [x.arg for x in old.args]
    keywords = {x.arg: default for x, default in zip(old.kwonlyargs, old.kw_defaults, strict=True)}
    try:
        today.bind(
            *names[: len(names) - len(old.defaults)],
            **{k: v for k, v in keywords.items() if v is None},
        )
        bound = today.bind(*names, **keywords).arguments
    except TypeError:
        return False
    return all(bound.get(name) == name for name in names)


def lost_names(page):
    """Yield the names of a page of the Python reference that are gone, or take other arguments."""
    for name, member, text in re.findall(r"^##+ `?(\w+)\.?(\w*)`?\n((?:(?!#).*\n)*)", page, re.M):
        if not hasattr(raftdeck, name):
            yield name
            continue
        thing = getattr(raftdeck, name)
        for signature in re.findall(r"^```pyi\n(.*?)^```", text, re.M | re.S):
            if not ((today := signature_today(thing, member)) and takes(today, signature)):
                yield f"{name}.{member}".rstrip(".")
        tables = re.findall(
            r"^\| (?:member|attribute|property|coroutine) \|.*\n(?:\|.*\n)+", text, re.M
        )
        for attribute in re.findall(r"^\| `(\w+)` \|", "".join(tables), re.M):
            if not has_member(thing, attribute):
                yield f"{name}.{attribute}"


@pytest.mark.long(1, core=True)
def test_every_python_name_exists_and_takes_its_arguments(release, excused):
    reference = pages(release, "docs/reference/python/[a-z]*.md")
    assert "\n### `Client.get`\n" in "".join(reference), "the layout of the reference has changed"
    lost = {name for page in reference for name in lost_names(page)}
    assert sorted(lost - excused) == [], ADVICE


# ---- JSON fields -------------------------------------------------------------------------------


def printed_by(code, directory):
    directory.mkdir()
    command = [sys.executable, "-P", HERE / "print_json.py"]
    own = os.environ | {"PYTHONPATH": str(code)}
    subprocess.run(command, cwd=directory, env=own, check=True)
    return json.loads((directory / "printed.json").read_text())


def objects_in(value, path=()):
    """Yield each object with its path. The items of a list share a path."""
    if isinstance(value, list):
        for inner in value:
            yield from objects_in(inner, path)
    elif isinstance(value, dict):
        yield path, value
        for key, inner in value.items():
            yield from objects_in(inner, (*path, key))


def lost_fields(old, new, documented):
    """Timing decides whether a value is null or empty, so only an object with fields can lack one."""
    today = {}
    for path, fields in objects_in(new):
        today.setdefault(path, set()).update(fields)
    return {
        ".".join((*path, name))
        for path, fields in objects_in(old)
        if today.get(path)
        for name in (fields.keys() & documented) - today[path]
    }


@pytest.mark.process
@pytest.mark.long(10, core=True)
def test_every_json_field_is_printed(release, excused, home):
    """A field counts as documented if the release prints it, and its manual has the name in backticks."""
    named = [x for page in manual(release) for x in spans(page) if re.fullmatch(r"[\w.]+", x)]
    documented = {
        word for span in named for word in span.split(".") if not re.fullmatch(r"n?\d+", word)
    }
    check_out(LAST, home / "code")
    old, new = printed_by(home / "code", home / "old"), printed_by(ROOT, home / "new")
    lost = {line: lost_fields(old[line], new[line], documented) - excused for line in old}
    assert {line: fields for line, fields in lost.items() if fields} == {}, ADVICE


# ---- examples ----------------------------------------------------------------------------------


@pytest.mark.process
@pytest.mark.long(10, core=True)
def test_the_examples_of_the_python_reference_run(release, excused, home):
    examples = sorted(release.glob("docs/examples/python/*.py"))
    assert examples
    for example in examples:
        if (name := str(example.relative_to(release))) not in excused:
            (work := home / example.stem).mkdir()
            done = subprocess.run([sys.executable, "-P", example], cwd=work, check=False)
            assert done.returncode == 0, f"{name}: {ADVICE}"


@pytest.mark.process
@pytest.mark.long(100)
def test_the_readme_runs(release, excused, person):
    """What its commands print for people may differ."""
    for step in steps_of((release / "README.md").read_text("utf-8")):
        if isinstance(step, Block):
            person.uses(step)
        elif step.is_run and step.bare not in excused and not is_retired(step, release):
            person.runs(replace(step, output=()))
