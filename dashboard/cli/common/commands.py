"""The click classes for raftdeck's subcommands (*verbs*, such as "node kill") and for their groups, such as "node".

click sets `resilient_parsing` while the shell completes a word on Tab.

This module imports click and nothing slow, because `raftdeck --help` loads it.
"""

import importlib
import os
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple, override

import click
from click.shell_completion import CompletionItem

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common.manual import reading_commands
from dashboard.cli.common.running import State

CONTEXT: Final[dict[str, Any]] = {
    "help_option_names": ["-h", "--help"],
    "max_content_width": 100,
}


_CLI: Final = __name__.removesuffix(".common.commands")


class LazyVerb(NamedTuple):
    """Where a verb is, and its line in the help of its group."""

    module: str
    """A name that begins with a dot is relative to `dashboard.cli`."""
    attribute: str
    help: str
    section: str = "Verbs"


def path_of(ctx: click.Context) -> str:
    """Return a command without the name of the program: "node kill"."""
    names = []
    while ctx.parent is not None:
        names.append(ctx.info_name or "")
        ctx = ctx.parent
    return " ".join(reversed(names))


class _Documented(click.Command):
    """A command whose help says how to open the pages of the manual that it names."""

    @override
    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """After the example, list the `raftdeck docs` command for each page that the help names."""
        super().format_epilog(ctx, formatter)
        texts = [self.help]
        texts += [option.help for option in self.params if isinstance(option, click.Option)]
        if commands := reading_commands(" ".join(filter(None, texts))):
            with formatter.section("To read the pages named above"):
                for command in commands:
                    formatter.write_text(command)


class LazyGroup(_Documented, click.Group):
    """A group that imports each verb only when it is needed, and suggests a verb for a mistyped one."""

    def __init__(
        self,
        *args: Any,
        verbs: Mapping[str, LazyVerb] | None = None,
        default: str | None = None,
        **extra: Any,
    ) -> None:
        """`verbs` says where to import each verb from. `default` is the verb that runs if the user names none."""
        super().__init__(*args, **extra)
        self.verbs = verbs or {}
        self.default = default

    def _lacks_verb(self, ctx: click.Context, args: list[str]) -> bool:
        """Tell whether the arguments name no verb: they are empty, or begin with an option, a path or a cluster."""
        from cluster.common.files.known import known_clusters

        if not args:
            return not ctx.resilient_parsing  # Tab shall still offer the verbs of the group
        word = args[0]
        if word in (*ctx.help_option_names, *self.list_commands(ctx)):
            return False
        return word.startswith("-") or os.sep in word or word in dict(known_clusters())

    @override
    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of the lazy verbs in their declared order, then those of the other commands."""
        return [*self.verbs, *(name for name in self.commands if name not in self.verbs)]

    @override
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the verb with this name, and import its module if necessary."""
        lazy_verb = self.verbs.get(cmd_name)
        if lazy_verb is None:
            return super().get_command(ctx, cmd_name)
        module_name = _CLI + lazy_verb.module if lazy_verb.module[0] == "." else lazy_verb.module
        try:
            module = importlib.import_module(module_name)
        except ModuleNotFoundError as error:
            if error.name != module_name:  # the module exists, but one of its imports is missing
                raise
            raise CommandError(
                Exit.UNFIT, f"{cmd_name}: this installation has no {module_name}"
            ) from None
        command = getattr(module, lazy_verb.attribute)
        assert isinstance(command, click.Command)
        return command

    @override
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the verbs without importing one."""
        sections: dict[str, list[tuple[str, str]]] = {}
        # Padding the names to one width aligns the help texts of all sections.
        width = max(map(len, self.list_commands(ctx)))
        for name, lazy_verb in self.verbs.items():
            sections.setdefault(lazy_verb.section, []).append((name.ljust(width), lazy_verb.help))
        for name, command in sorted(self.commands.items()):
            if name not in self.verbs and not command.hidden:
                sections.setdefault("Verbs", []).append((name, command.get_short_help_str(80)))
        for title, rows in sections.items():
            with formatter.section(title):
                formatter.write_dl(rows)

    @override
    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Offer the verbs without importing one."""
        if not self.verbs or incomplete.startswith("-"):
            return super().shell_complete(ctx, incomplete)
        helps = {name: command.get_short_help_str(80) for name, command in self.commands.items()}
        helps |= {name: lazy_verb.help for name, lazy_verb in self.verbs.items()}
        return [
            CompletionItem(name, help=text)
            for name, text in helps.items()
            if name.startswith(incomplete)
        ]

    @override
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the verb that `args` begin with, and return its name, its command and the remaining arguments.

        An unknown verb raises an error with a suggestion. A subgroup without a verb resolves to its default verb.
        """
        name = args[0]
        is_unknown = not name.startswith("-") and name not in self.list_commands(ctx)
        if is_unknown and not ctx.resilient_parsing:  # Tab prints no errors
            raise click.UsageError(f"unknown command {name!r}; {self._advice(ctx, args)}", ctx)
        full_name, command, rest = super().resolve_command(ctx, args)
        if isinstance(command, LazyGroup) and command.default and command._lacks_verb(ctx, rest):
            full_name = f"{name} {command.default}"
            command = command.commands[command.default]
        return full_name, command, rest

    def _advice(self, ctx: click.Context, args: list[str]) -> str:
        """Return the hint after an unknown verb: similar commands, or else where to find all of them."""
        from dashboard.cli.common.guesses import suggestions

        path = path_of(ctx)
        program = ctx.find_root().info_name
        commands = [f"{path} {name}".strip() for name in _commands_below(self, ctx)]
        if similar := suggestions(path, args, commands):
            return "did you mean: " + " or ".join(f"{program} {name}" for name in similar)
        if not path:
            return f"list the commands with: {program} --help"
        return f"choose from: {', '.join(self.list_commands(ctx))}"


def _commands_below(group: click.Group, ctx: click.Context) -> Iterator[str]:
    """Yield the names of all commands in a group and its subgroups, such as "node" and "node kill"."""
    for name in group.list_commands(ctx):
        yield name
        try:
            command = group.get_command(ctx, name)
        except CommandError:  # this installation lacks it
            continue
        if isinstance(command, click.Group):
            yield from (f"{name} {below}" for below in _commands_below(command, ctx))


SECONDS_MAX: Final = 366 * 86_400
"""A year: the largest float that an option takes. Nearly all of them are seconds."""
WHOLE_MAX: Final = (1 << 64) - 1
"""The largest integer that an option takes: a seed has 64 bits."""


class LateCheckedOption(click.Option):
    """An option whose `check` needs the other arguments, and therefore runs when all of them are parsed."""

    def __init__(
        self, *args: Any, check: Callable[[click.Context, click.Parameter], None], **extra: Any
    ) -> None:
        super().__init__(*args, **extra)
        self.check = check


class Verb(_Documented):
    """A command with an example, whose settings may come from the TOML file.

    It checks that its numbers lie between 0 and a bound, because click's ranges accept `nan`, and an infinite time
    never ends.
    """

    def __init__(self, *args: Any, **extra: Any) -> None:
        from dashboard.cli.common.choices import ignore_case
        from dashboard.cli.common.numbers import allow_units
        from dashboard.cli.common.spellings import add_aliases

        super().__init__(*args, **extra)
        # Accept other spellings: aliases of options, numbers with units, and choices in any case.
        add_aliases(self)
        for parameter in self.params:
            allow_units(parameter)
            ignore_case(parameter)

    @override
    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        """Parse the arguments, with defaults from the settings file, and check the range of each number."""
        if extra.get("resilient_parsing"):  # Tab prints no errors
            return super().make_context(info_name, args, parent, **extra)
        state = parent.find_object(State) if parent is not None else None
        if state is not None and not state.lacks_file() and self._has_settings():
            extra.setdefault("default_map", state.file_settings())
        context = super().make_context(info_name, args, parent, **extra)
        for option in self.params:
            _check_number(context, option)
            if isinstance(option, LateCheckedOption):
                option.check(context, option)
        return context

    def _has_settings(self) -> bool:
        """Tell whether the settings file can give a value to any option of this verb."""
        from dashboard.cli.common.settings import SETTINGS_BY_NAME

        return any(option.name in SETTINGS_BY_NAME for option in self.params)

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Rewrite alternative spellings for click, and parse. A negative number or an extra word gets a hint."""
        from dashboard.cli.common.spellings import respelled

        args = respelled(path_of(ctx), ctx, args)
        ctx.allow_extra_args = True  # refused below, with a hint
        try:
            extra_words = super().parse_args(ctx, list(args))
        except click.NoSuchOption as error:
            # click has read a negative number as an option.
            if re.match(r"-[0-9.]", error.option_name):
                number = next(word for word in args if word.startswith(error.option_name))
                hint = f"put -- before a value that begins with a dash: -- {number}"
                ctx.fail(f"{error.format_message().rstrip('.')}; {hint}")
            raise
        if extra_words and not ctx.resilient_parsing:
            from dashboard.cli.common.guesses import extra_arguments

            ctx.fail(extra_arguments(self, extra_words))
        return extra_words

    @override
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the options in the help, under several headings if there are many."""
        from dashboard.cli.common.option_groups import grouped

        for title, options in grouped(path_of(ctx), ctx).items():
            rows = [option.get_help_record(ctx) for option in options]
            with formatter.section(title):
                formatter.write_dl([row for row in rows if row])

    @override
    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        """Return the parts of the usage line. Add [CLUSTER] or [SELECTOR] if an argument may replace that option."""
        from dashboard.cli.common.spellings import CLUSTER, extra_argument

        pieces = super().collect_usage_pieces(ctx)
        if flag := extra_argument(path_of(ctx), self):
            pieces.append("[CLUSTER]" if flag in CLUSTER else "[SELECTOR]")
        return pieces

    @override
    def invoke(self, ctx: click.Context) -> Any:
        """Run the verb, with a progress line unless it needs the terminal itself."""
        from node.system.machine import raise_descriptor_limit

        raise_descriptor_limit()  # macOS starts with 256, and a client of five nodes takes 45
        # Commands that a message suggests shall name the same cluster (`advice`).
        if (state := ctx.find_object(State)) is not None:
            state.cluster = ctx.params.get("cluster")
            state.context = ctx
        command = "" if _uses_terminal(ctx.params) else path_of(ctx)
        from dashboard.cli.common import progress  # --help does not need it

        with progress.showing(*progress.steps_of(command)):
            return super().invoke(ctx)


def _uses_terminal(given: Mapping[str, Any]) -> bool:
    """Tell whether the options let a verb draw on the terminal, or read from it."""
    if given.get("watch") or given.get("debugger") or given.get("attach") is not None:
        return True
    # Look for standard input among the values: "-" as a text or a path, or an open file with that `name`.
    names = (getattr(value, "name", value) for value in given.values())
    return any(name in ("-", "<stdin>") for name in names)


def _check_number(context: click.Context, option: click.Parameter) -> None:
    """Refuse a number that is negative, too large or `nan`."""
    value = context.params.get(option.name or "")
    if isinstance(value, int | float):
        maximum = SECONDS_MAX if isinstance(value, float) else WHOLE_MAX
        if not 0 <= value <= maximum:  # nan fails every comparison, so it is refused too
            raise click.BadParameter(f"{value} is not between 0 and {maximum}.", context, option)


def _epilog(example: str) -> str:
    """Format the example of a help text. The backspace tells click not to rewrap the lines."""
    return "\b\nExample:\n" + "\n".join(f"  {line}" for line in example.splitlines())


def verb(name: str, *, example: str) -> Callable[[Callable[..., Any]], Verb]:
    """Declare a verb; `example` stands at the end of its help."""
    make = click.command(name, cls=Verb, epilog=_epilog(example), context_settings=CONTEXT)
    return lambda function: make(_debug_option(function))


def verb_group(
    name: str, *, example: str, **extra: Any
) -> Callable[[Callable[..., Any]], LazyGroup]:
    """Declare a group of verbs; `extra` goes to `LazyGroup`."""
    return click.group(
        name, cls=LazyGroup, epilog=_epilog(example), context_settings=CONTEXT, **extra
    )


def _debug_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Add `--debug` to a verb."""

    def remember(ctx: click.Context, _: click.Parameter, value: bool) -> None:
        if value and (state := ctx.find_object(State)) is not None:
            state.debug = True

    return click.option(
        "--debug",
        is_flag=True,
        expose_value=False,
        callback=remember,
        help="Print the traceback of an error.",
    )(function)
