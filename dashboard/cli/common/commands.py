"""The classes of verbs and of their groups.

It imports click and nothing slow, because `raftdeck --help` loads this module.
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
        """Write those commands after the example."""
        super().format_epilog(ctx, formatter)
        texts = [self.help, *(x.help for x in self.params if isinstance(x, click.Option))]
        if commands := reading_commands(" ".join(filter(None, texts))):
            with formatter.section("To read the pages named above"):
                for command in commands:
                    formatter.write_text(command)


class LazyGroup(_Documented, click.Group):
    """A group that suggests a verb when given a wrong one, and imports those in its table late."""

    def __init__(
        self,
        *args: Any,
        verbs: Mapping[str, LazyVerb] | None = None,
        default: str | None = None,
        **extra: Any,
    ) -> None:
        """`default`: the verb that runs if none is named."""
        super().__init__(*args, **extra)
        self.verbs = verbs or {}
        self.default = default

    def _lacks_verb(self, ctx: click.Context, args: list[str]) -> bool:
        from cluster.common.files.known import known_clusters

        if not args:
            return not ctx.resilient_parsing
        word = args[0]
        if word in (*ctx.help_option_names, *self.list_commands(ctx)):
            return False
        return word.startswith("-") or os.sep in word or word in dict(known_clusters())

    @override
    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the verbs in the order of the table."""
        return [*self.verbs, *(name for name in self.commands if name not in self.verbs)]

    @override
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import a verb."""
        found = self.verbs.get(cmd_name)
        if found is None:
            return super().get_command(ctx, cmd_name)
        name = _CLI + found.module if found.module[0] == "." else found.module
        try:
            module = importlib.import_module(name)
        except ModuleNotFoundError as error:
            if error.name != name:
                raise
            raise CommandError(Exit.UNFIT, f"{cmd_name}: this installation has no {name}") from None
        command = getattr(module, found.attribute)
        assert isinstance(command, click.Command)
        return command

    @override
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the verbs without importing one."""
        sections: dict[str, list[tuple[str, str]]] = {}
        width = max(map(len, self.list_commands(ctx)))
        for name, found in self.verbs.items():
            sections.setdefault(found.section, []).append((name.ljust(width), found.help))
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
        helps |= {name: found.help for name, found in self.verbs.items()}
        return [
            CompletionItem(n, help=text) for n, text in helps.items() if n.startswith(incomplete)
        ]

    @override
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find a verb; a wrong one gets a suggestion. A group without a verb is an alias of its default."""
        name = args[0]
        is_wrong = not name.startswith("-") and name not in self.list_commands(ctx)
        if is_wrong and not ctx.resilient_parsing:  # Tab prints no errors
            raise click.UsageError(f"unknown command {name!r}; {self._advice(ctx, args)}", ctx)
        found, command, rest = super().resolve_command(ctx, args)
        if isinstance(command, LazyGroup) and command.default and command._lacks_verb(ctx, rest):
            found, command = f"{name} {command.default}", command.commands[command.default]
        return found, command, rest

    def _advice(self, ctx: click.Context, args: list[str]) -> str:
        from dashboard.cli.common.guesses import suggestions

        path, program = path_of(ctx), ctx.find_root().info_name
        below = [f"{path} {name}".strip() for name in _commands_below(self, ctx)]
        if found := suggestions(path, args, below):
            return "did you mean: " + " or ".join(f"{program} {name}" for name in found)
        if not path:
            return f"list the commands with: {program} --help"
        return f"choose from: {', '.join(self.list_commands(ctx))}"


def _commands_below(group: click.Group, ctx: click.Context) -> Iterator[str]:
    for name in group.list_commands(ctx):
        yield name
        try:
            command = group.get_command(ctx, name)
        except CommandError:  # this installation lacks it
            continue
        if isinstance(command, click.Group):
            yield from (f"{name} {below}" for below in _commands_below(command, ctx))


SECONDS_MAX: Final = 366 * 86_400
"""A year: the largest number with a point that an option takes. Nearly all of them are seconds."""
WHOLE_MAX: Final = (1 << 64) - 1
"""The largest whole number that an option takes: a seed has 64 bits."""


class Verb(_Documented):
    """A command with an example, whose settings may come from the TOML file.

    Its numbers lie between 0 and a bound, whatever the type of the option lets through: a `nan` is
    within every range of click's, and an infinite time never ends.
    """

    def __init__(self, *args: Any, **extra: Any) -> None:
        from dashboard.cli.common.choices import ignore_case
        from dashboard.cli.common.numbers import allow_units
        from dashboard.cli.common.spellings import add_aliases

        super().__init__(*args, **extra)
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
        """Put the file's settings below flags and environment."""
        if extra.get("resilient_parsing"):  # Tab prints no errors
            return super().make_context(info_name, args, parent, **extra)
        state = parent.find_object(State) if parent is not None else None
        if state is not None and not state.lacks_file() and self._has_settings():
            extra.setdefault("default_map", state.file_settings())
        context = super().make_context(info_name, args, parent, **extra)
        for option in self.params:
            _check_number(context, option)
        return context

    def _has_settings(self) -> bool:
        from dashboard.cli.common.settings import SETTINGS_BY_NAME

        return any(option.name in SETTINGS_BY_NAME for option in self.params)

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the words in any spelling, and give hints for misplaced values."""
        from dashboard.cli.common.spellings import respelled

        args = respelled(path_of(ctx), ctx, args)
        ctx.allow_extra_args = True  # refused below, with a hint
        try:
            extra = super().parse_args(ctx, list(args))
        except click.NoSuchOption as error:
            if re.match(r"-[0-9.]", error.option_name):
                number = next(word for word in args if word.startswith(error.option_name))
                hint = f"put -- before a value that begins with a dash: -- {number}"
                ctx.fail(f"{error.format_message().rstrip('.')}; {hint}")
            raise
        if extra and not ctx.resilient_parsing:
            from dashboard.cli.common.guesses import extra_arguments

            ctx.fail(extra_arguments(self, extra))
        return extra

    @override
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the options in groups, if there are many."""
        from dashboard.cli.common.option_groups import grouped

        for title, options in grouped(path_of(ctx), ctx).items():
            with formatter.section(title):
                formatter.write_dl([row for x in options if (row := x.get_help_record(ctx))])

    @override
    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        """Also show the argument that stands for an option."""
        from dashboard.cli.common.spellings import CLUSTER, extra_argument

        flag = extra_argument(path_of(ctx), self)
        extra = [] if flag is None else ["[CLUSTER]" if flag in CLUSTER else "[SELECTOR]"]
        return [*super().collect_usage_pieces(ctx), *extra]

    @override
    def invoke(self, ctx: click.Context) -> Any:
        """Run the verb."""
        from node.system.machine import raise_descriptor_limit

        raise_descriptor_limit()  # macOS starts with 256, and a client of five nodes takes 45
        if (state := ctx.find_object(State)) is not None:
            state.cluster, state.context = ctx.params.get("cluster"), ctx
        command = "" if _uses_terminal(ctx.params) else path_of(ctx)
        from dashboard.cli.common import progress  # --help does not need it

        with progress.showing(*progress.steps_of(command)):
            return super().invoke(ctx)


def _uses_terminal(given: Mapping[str, Any]) -> bool:
    """Tell whether the options let a verb draw on the terminal, or read from it."""
    if given.get("watch") or given.get("debugger") or given.get("attach") is not None:
        return True
    return any(getattr(x, "name", x) in ("-", "<stdin>") for x in given.values())


def _check_number(context: click.Context, option: click.Parameter) -> None:
    value = context.params.get(option.name or "")
    if isinstance(value, int | float):
        most = SECONDS_MAX if isinstance(value, float) else WHOLE_MAX
        if not 0 <= value <= most:  # true of nan, too
            raise click.BadParameter(f"{value} is not between 0 and {most}.", context, option)


def _epilog(example: str) -> str:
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
