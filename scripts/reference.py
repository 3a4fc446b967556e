"""Writes pages of docs/reference/ from the tables in the code: `.venv/bin/python -m scripts.reference`.

tests/repo/test_docs.py fails if a page differs from what this would write. It also writes the typed verbs, knobs
and exports, and the pages of `scripts.python_reference`.
"""

from collections.abc import Iterable, Iterator, Sequence
from inspect import cleandoc
from pathlib import Path

import click

from cluster.common.exits import Exit
from cluster.emulator.faults.options import OPTIONS, Option
from cluster.emulator.faults.table import ACTIONS, ACTIONS_BY_COMMAND, Action
from cluster.emulator.knobs.table import KNOBS, Knob
from cluster.emulator.status.knobs import Knobs
from cluster.emulator.status.selectors import SELECTORS
from cluster.testing.chaos.scenario.files import load, names
from cluster.testing.chaos.workloads import BUILT_IN_WORKLOADS, CLIENT_WORKLOADS, GUEST_WORKLOADS
from dashboard.cli.common.commands import path_of
from dashboard.cli.common.option_groups import grouped, is_everywhere
from dashboard.cli.common.settings import SETTINGS
from dashboard.cli.common.spellings import SYNONYMS
from dashboard.cli.main import raftdeck
from dashboard.course import catalogue, lesson
from dashboard.screen import keymap
from dashboard.screen.keys import PageSpec
from node.exits import NodeExit
from node.hardware.notation import NONE
from scripts import _typed_exports, _typed_knobs, _typed_verbs

DIRECTORY = Path(__file__).resolve().parents[1] / "docs" / "reference"
COMMAND = ".venv/bin/python -m scripts.reference"
NOTICE = f"<!-- Generated. Change the code, then run: {COMMAND} -->"
UNBOUNDED = 1 << 40
"""From here on, an upper limit only guards against an overflow, and tells a reader nothing."""
EXITS = {
    Exit.HELD: "It worked. What was checked holds.",
    Exit.FAILED: "It failed, or what was checked does not hold.",
    Exit.USAGE: "An argument, an option or a file that you gave is wrong.",
    Exit.UNKNOWN: "There is no verdict: a fault had no effect, for example. This is not a pass.",
    Exit.UNFIT: "The machine or the installation has a problem, or raftdeck has a bug. Run `raftdeck doctor`.",
    Exit.NO_CLUSTER: "There is no such cluster, or it does not run.",
    Exit.NO_QUORUM: "No majority, or not the chosen node, answered in time. The message says whether a write may have happened.",
    Exit.INTERRUPTED: "Ctrl-C or SIGTERM ended it.",
}
NODE_EXITS = {
    NodeExit.CLEAN: "It was stopped.",
    NodeExit.USAGE: "Its configuration is wrong.",
    NodeExit.CORRUPT_LOG: "Its log or its snapshot is damaged, or has committed entries that the leader lacks.",
    NodeExit.HOST_LOST: "With --on: its host does not answer. The supervisor reports this; no process returns it.",
    NodeExit.CALL_REFUSED: "The server or program has ended after a system call that power-loss mode refuses, or an error of the adapter for WASI.",
    NodeExit.DECLARED_EXIT: "The server has ended with an exit code of its recipe's `[cut_off]`.",
    NodeExit.GUEST_FAILED: "With --bin: the program has ended, or cannot go on. An event says why.",
    NodeExit.DATA_DIR_UNUSABLE: "It cannot use its data directory.",
    NodeExit.POISONED_LOG: "A write or a sync of its log failed.",
    NodeExit.IN_USE: "Another process uses its directory.",
    NodeExit.OTHER_FORMAT: "Its files have the format of another version.",
    NodeExit.FOREIGN_IDENTITY: "Its directory belongs to another node or cluster.",
}


def table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Return a Markdown table."""
    lines = [" | ".join(str(cell).replace("|", "\\|") for cell in row) for row in [head, *rows]]
    lines.insert(1, " | ".join("---" for _ in head))
    return "\n".join(f"| {line} |" for line in lines)


def commands() -> Iterator[str]:
    """Yield the paragraphs of commands.md."""
    yield "# Commands"
    yield "Each verb has `--help`, with examples, and `--debug`, which prints the traceback of an error."
    yield (
        "Times, sizes and counts take units, also in settings and scenarios: `500ms`, `1m30s`, `10MB` (powers of"
        " 1,000), `10MiB` (of 1,024), `10k`, `2M`. A bare number has the unit that its option names; that of a fault's time is seconds."
        " A point is always a decimal point; `1.000` is read as 1, with a note. Choices, as in `--engine LMDB`, ignore case."
    )
    yield (
        "These spellings mean the same wherever a verb has one of them: "
        + "; ".join(", ".join(f"`{flag}`" for flag in row) for row in SYNONYMS)
        + ". `--out a.html` is `--html a.html`, and likewise for the formats of `export`."
    )
    root = click.Context(raftdeck, info_name="raftdeck")
    verbs = raftdeck.list_commands(root)
    yield " · ".join(f"[{name}](#raftdeck-{name})" for name in verbs)
    yield from _command(root)


def _command(context: click.Context) -> Iterator[str]:
    command, path = context.command, context.command_path
    yield f"{'###' if path.count(' ') > 1 else '##'} {path}"
    yield f"`{' '.join([path, *command.collect_usage_pieces(context)])}`"
    for paragraph in cleandoc(command.help or "").split("\n\n"):
        is_table = paragraph.startswith("\b\n")
        yield f"```text{paragraph[1:]}\n```" if is_table else paragraph
    for title, options in grouped(path_of(context), context).items():
        records = [x.get_help_record(context) for x in options if not is_everywhere(x)]
        if rows := [(f"`{flags}`", text) for flags, text in filter(None, records)]:
            yield table([title, "Meaning [default]"], rows)
    if isinstance(command, click.Group):
        verbs = command.list_commands(context)
        faults = [name for name in verbs if f"{context.info_name} {name}" in ACTIONS_BY_COMMAND]
        if faults:
            yield f"[faults.md](faults.md#{context.info_name}) has: {', '.join(faults)}."
        for name in (name for name in verbs if name not in faults):
            verb = command.get_command(context, name)
            assert verb is not None
            yield from _command(click.Context(verb, context, name))


def faults() -> Iterator[str]:
    """Yield the paragraphs of faults.md."""
    yield "# Faults"
    yield (
        "A fault is a group, a verb and a selector, as in `raftdeck net delay leader --by 80ms`. It also takes"
        " `--seed`, `--cluster` and `--json`. [chaos-tests.md](chaos-tests.md#how-faults-behave) explains how faults behave."
        " The last column says whether `raftdeck test --simulated` can inject the fault, and how it differs."
    )
    for group in dict.fromkeys(action.group for action in ACTIONS):
        yield f"## {group}"
        rows = [
            (f"`{action.word}`", action.help, _options(action), action.counts, _simulated(action))
            for action in ACTIONS
            if action.group == group
        ]
        yield table(
            [
                "verb",
                "what it does",
                "options, with defaults",
                "evidence of its effect",
                "simulated",
            ],
            rows,
        )
    yield "## Selectors"
    yield "Commas join several."
    yield table(["selector", "nodes"], ((f"`{name}`", text) for name, text in SELECTORS.items()))
    yield "## Options"
    options = [(f"`{one.flag}`", one.help, _values(one)) for one in OPTIONS.values()]
    yield table(["option", "meaning", "values"], options)


def _values(option: Option) -> str:
    low, high = map(option.show, option.limits)
    if option.kind == "TEXT":
        return f"text of up to {high} characters"
    if option.kind == "SELECTOR":
        return "a [selector](#selectors)"
    if option.kind in ("TIME", "N"):
        return f"{low} or more" if option.limits[1] >= UNBOUNDED else f"{low} to {high}"
    return ", ".join(option.words)


def _simulated(action: Action) -> str:
    sim = action.simulation
    if sim.impossible:
        return f"no: {sim.impossible}"
    return f"yes, but {sim.differs}" if sim.differs else "yes" if action.counts else ""


def _options(action: Action) -> str:
    return " ".join(
        f"`{OPTIONS[name].flag}{'' if default is None else ' ' + OPTIONS[name].show(default)}`"
        for name, default in action.options.items()
    )


def knobs() -> str:
    """Return knobs.md with a new table. The rest of that page is written by hand."""
    rows = [
        (
            f"`{x.flag}`",
            x.help,
            x.values,
            _default(x),
            ("rolling" if x.needs_restart else ""),
            "yes" if x.is_simulated else "no",
        )
        for x in KNOBS.values()
    ]
    made = table(["option", "meaning", "values", "default", "restart", "simulated"], rows)
    before, _, rest = (DIRECTORY / "knobs.md").read_text("utf-8").partition("| option |")
    return before + made + rest[rest.index("\n\n") :]


def _default(knob: Knob) -> str:
    """Spell an unset text as the knob's values do. The dashboard has other labels for some."""
    value = knob.of(Knobs())
    return NONE if value == "" else knob.show(value)


def scenarios() -> Iterator[str]:
    """Yield the paragraphs of scenarios.md."""
    yield "# Scenarios"
    yield "`raftdeck test NAME` runs one. [chaos.md](../how-to/chaos.md#writing-a-scenario) explains their files."
    rows = [
        (
            f"`{one.name}`",
            one.title,
            one.cluster.nodes,
            f"{one.seconds:g}",
            one.workload.kind,
            one.source,
        )
        for one in map(load, names())
    ]
    yield table(["name", "what happens", "nodes", "seconds", "workload", "source"], rows)


def workloads() -> Iterator[str]:
    """Yield the paragraphs of workloads.md."""
    yield "# Workloads"
    yield "`raftdeck test --workload NAME` chooses one. Its [model](histories.md#models) checks the history."
    yield (
        "For a `pass`, each kind of request must succeed at some time, and a write must succeed after the last fault."
        " In a run with faults, each node also has [a client that only reads](chaos-tests.md#what-a-pass-has-tested)."
    )
    for title, requests, catalog in (
        ("For raftdeck's own nodes", "requests", BUILT_IN_WORKLOADS),
        ("For your own node", "requests, and fields of the reply", GUEST_WORKLOADS),
        ("Only for your own client", "requests, and fields of the reply", CLIENT_WORKLOADS),
    ):
        yield f"## {title}"
        rows = [
            (f"`{name}`", one.requests, one.promise, one.model) for name, one in catalog.items()
        ]
        yield table(["workload", requests, "what must hold", "model"], rows)
    yield "[The messages of the workloads](workload-messages.md) shows each of these requests with its reply."


def course() -> Iterator[str]:
    """Yield the paragraphs of course.md."""
    yield "# The lessons of the course"
    yield (
        "`raftdeck lesson` takes the name of a track, of a lesson, or of one part of a lesson. The minutes do not include"
        " the exercise. [Take or teach the course](../how-to/lessons.md) has an example, and a plan for a class."
    )
    for name, track in catalogue.tracks().items():
        yield f"## Track `{name}`: {track.title}"
        yield table(
            ["lesson", "subject", "minutes", "live cluster", "parts"],
            (
                (
                    f"`{one.name}`",
                    one.title,
                    one.minutes,
                    "yes" if one.cluster else "no",
                    "<br>".join(f"`{part.name}`: {part.title}" for part in one.parts),
                )
                for one in map(lesson.load, catalogue.find_all(name))
            ),
        )
    yield "## Chaos scripts"
    stories = [(f"`{name}`", subject) for name, subject in catalogue.chaos_scripts().items()]
    yield table(["script", "what it shows"], stories)


def settings() -> Iterator[str]:
    """Yield the paragraphs of settings.md."""
    yield "# Settings"
    yield (
        "A flag wins over a variable, and a variable over `~/.config/raftdeck/config.toml`. A key in that file is"
        " the flag without its first two dashes. `raftdeck config show` says where each value comes from, also for the values that `--hardware` sets. `raftdeck config show CLUSTER` shows the values that a cluster has stored, in place of the defaults."
    )
    rows = [
        (
            f"`{one.flag}`",
            f"`{one.variable}`",
            one.help,
            ", ".join(one.choices) or one.metavar,
            one.default,
        )
        for one in SETTINGS
    ]
    yield table(["flag", "variable", "meaning", "values", "default"], rows)


def keys() -> Iterator[str]:
    """Yield the paragraphs of keys.md."""
    yield "# Keys of the dashboard"
    yield "`?` explains the screen that you are on, and lists its keys. [dashboard.md](../how-to/dashboard.md) explains the pages."
    yield "The keys of the first sections work on every page. A key has one meaning; the arrows, `j`, `k`, `pgup`, `pgdn`, `tab`, `enter` and `/` apply to what the open page lists."
    alike: dict[object, list[PageSpec]] = {}
    for page in keymap.PAGES.values():
        alike.setdefault(tuple((key.keys, key.help) for key in page.keys), []).append(page)
    of_pages = {
        "On " + " and ".join(page.title for page in pages): pages[0].keys
        for pages in alike.values()
    }
    for title, declared in {**keymap.COMMON, **of_pages}.items():
        yield f"## {title}"
        rows = [
            (" ".join(f"`{label}`" for label in key.labels), f"`{key.command}`", key.help)
            for key in declared
        ]
        yield table(["key", "in the palette", "what it does"], rows)
    yield "## After x"
    yield "If two verbs share a key, the state of the selected node decides. `:` has all other verbs."
    rows = [(f"`{one.key}`", f"`{one.command}`", one.help) for one in ACTIONS if one.key]
    yield table(["key", "verb", "what it does"], rows)


def exit_codes() -> Iterator[str]:
    """Yield the paragraphs of exit-codes.md."""
    yield "# Exit codes"
    yield "## Of raftdeck"
    yield table(["code", "meaning"], ((code.value, EXITS[code]) for code in Exit))
    yield "## Of a node"
    yield "`raftdeck status` shows these, and `raftdeck logs` the node's last output."
    yield table(["code", "meaning"], ((code.value, NODE_EXITS[code]) for code in NodeExit))


def pages() -> dict[str, str]:
    """Return the text of each page, by the name of its file."""
    return {
        f"{page.__name__.replace('_', '-')}.md": "\n\n".join([NOTICE, *page()]) + "\n"
        for page in (
            commands,
            faults,
            scenarios,
            workloads,
            course,
            settings,
            keys,
            exit_codes,
        )
    } | {"knobs.md": knobs()}


if __name__ == "__main__":
    for name, text in pages().items():
        (DIRECTORY / name).write_text(text, encoding="utf-8")
        print(f"wrote docs/reference/{name}")
    _typed_verbs.PATH.write_text(_typed_verbs.source(), encoding="utf-8")
    print("wrote cluster/emulator/faults/typed_verbs.py")
    _typed_knobs.PATH.write_text(_typed_knobs.source(), encoding="utf-8")
    print("wrote cluster/emulator/knobs/typed.py")
    _typed_exports.PATH.write_text(_typed_exports.source(), encoding="utf-8")
    print("wrote dashboard/public/_typed.py")

    from scripts.python_reference import pages as python_pages  # it imports this module

    for name, text in python_pages.pages().items():
        (python_pages.DIRECTORY / name).write_text(text, encoding="utf-8")
        print(f"wrote docs/reference/python/{name}")
