"""The parts that all commands use: options, settings, output, and exit codes.

It imports click and nothing slow, because `raftdeck --help` loads only this module.
"""

from __future__ import annotations

import contextlib
import importlib
import json
import os
import re
import signal
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TextIO, TypeVar

import click
from click.shell_completion import CompletionItem

from cluster.system.exits import CommandError, Exit, is_interrupt, is_of_output
from dashboard.cli.common import completers, encoding
from node.assertions import NO_ASSERTIONS

if TYPE_CHECKING:
    from cluster.client.types import ReadMode
    from cluster.local import LocalCluster

_Function = TypeVar("_Function", bound=Callable[..., Any])

CONTEXT: Final[dict[str, Any]] = {
    "help_option_names": ["-h", "--help"],
    "max_content_width": 100,
}


@dataclass(slots=True)
class State:
    """What the options that stand before a verb said. One per run of the program."""

    debug: bool = False
    config: Path | None = None

    def file_settings(self) -> dict[str, Any]:
        """Return the settings of the TOML file."""
        from cluster.system.paths import config_path
        from dashboard.cli.common.settings import read_settings

        return read_settings(self.config or config_path(), required=self.config is not None)


class LazyVerb(NamedTuple):
    """Where a verb is, and its line in the help of its group."""

    module: str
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


class LazyGroup(click.Group):
    """A group that suggests a verb when given a wrong one, and imports those in its table late."""

    def __init__(
        self, *args: Any, verbs: Mapping[str, LazyVerb], default: str | None = None, **extra: Any
    ) -> None:
        """`default`: the verb that runs if none is named."""
        super().__init__(*args, **extra)
        self.verbs = verbs
        self.default = default

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Put the default verb in front of the arguments if they name none."""
        if self.default is not None and self._lacks_verb(ctx, args):
            args = [self.default, *args]
        return super().parse_args(ctx, args)

    def _lacks_verb(self, ctx: click.Context, args: list[str]) -> bool:
        from cluster.system.known import known_clusters

        if not args:
            return not ctx.resilient_parsing
        word = args[0]
        if word in (*ctx.help_option_names, *self.list_commands(ctx)):
            return False
        return word.startswith("-") or os.sep in word or word in dict(known_clusters())

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the verbs in the order of the table."""
        return [*self.verbs, *(name for name in self.commands if name not in self.verbs)]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import a verb."""
        found = self.verbs.get(cmd_name)
        if found is None:
            return super().get_command(ctx, cmd_name)
        try:
            module = importlib.import_module(found.module)
        except ModuleNotFoundError as error:
            if error.name != found.module:
                raise
            raise CommandError(
                Exit.UNFIT, f"{cmd_name}: this installation has no {found.module}"
            ) from None
        command = getattr(module, found.attribute)
        assert isinstance(command, click.Command)
        return command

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

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Offer the verbs without importing one."""
        if not self.verbs or incomplete.startswith("-"):
            return super().shell_complete(ctx, incomplete)
        helps = {name: command.get_short_help_str(80) for name, command in self.commands.items()}
        helps |= {name: found.help for name, found in self.verbs.items()}
        return [
            CompletionItem(n, help=text) for n, text in helps.items() if n.startswith(incomplete)
        ]

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find a verb; a wrong one gets a suggestion."""
        name = args[0]
        is_wrong = not name.startswith("-") and name not in self.list_commands(ctx)
        if is_wrong and not ctx.resilient_parsing:  # Tab prints no errors
            raise click.UsageError(f"unknown command {name!r}; {self._advice(ctx, args)}", ctx)
        return super().resolve_command(ctx, args)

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


ASK_S: Final = 2.0
"""The supervisor answers in a ms, on a busy machine later; a verb whose time is over waits no longer."""
SECONDS_MAX: Final = 366 * 86_400
"""A year: the largest number with a point that an option takes. Nearly all of them are seconds."""
WHOLE_MAX: Final = (1 << 64) - 1
"""The largest whole number that an option takes: a seed has 64 bits."""
NODE_ARGUMENTS: Final = "raftdeck.node_arguments"
"""In a context's `meta`: the words after `--`, which belong to the program of `--bin`."""


class Verb(click.Command):
    """A command with an example, whose settings may come from the TOML file.

    Its numbers lie between 0 and a bound, whatever the type of the option lets through: a `nan` is
    within every range of click's, and an infinite time never ends.
    """

    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        """Put the file's settings below flags and environment."""
        from dashboard.cli.common.settings import SETTINGS_BY_NAME

        if extra.get("resilient_parsing"):  # Tab prints no errors
            return super().make_context(info_name, args, parent, **extra)
        state = parent.find_object(State) if parent is not None else None
        if state is not None and any(p.name in SETTINGS_BY_NAME for p in self.params):
            extra.setdefault("default_map", state.file_settings())
        context = super().make_context(info_name, args, parent, **extra)
        for option in self.params:
            _check_number(context, option)
        return context

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take units in every number, and the other spellings of options."""
        from dashboard.cli.common.numbers import allow_units
        from dashboard.cli.common.spellings import respelled

        for parameter in self.params:
            allow_units(parameter)
        end = args.index("--") if "--" in args else 0
        if any(word.partition("=")[0] == "--bin" for word in args[:end]) and any(
            "--bin" in parameter.opts for parameter in self.params
        ):
            args, ctx.meta[NODE_ARGUMENTS] = args[:end], args[end + 1 :]
        if not ctx.resilient_parsing:
            args = respelled(path_of(ctx), self, args)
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

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        """Also show the argument that stands for an option."""
        from dashboard.cli.common.spellings import CLUSTER, extra_argument

        flag = extra_argument(path_of(ctx), self)
        extra = [] if flag is None else ["[CLUSTER]" if flag in CLUSTER else "[SELECTOR]"]
        return [*super().collect_usage_pieces(ctx), *extra]

    def invoke(self, ctx: click.Context) -> Any:
        """Run the verb. If it prints data, no character of it is replaced by a similar one."""
        is_json = ctx.params.get("as_json") or ctx.params.get("jsonl")
        if is_json or path_of(ctx).startswith(_PRINT_DATA):
            encoding.fall_back(sys.stdout, encoding.ESCAPES)
        return super().invoke(ctx)


_PRINT_DATA: Final = ("kv ", "sql", "dlog consume", "export")


def _check_number(context: click.Context, option: click.Parameter) -> None:
    value = context.params.get(option.name or "")
    if isinstance(value, int | float):
        most = SECONDS_MAX if isinstance(value, float) else WHOLE_MAX
        if not 0 <= value <= most:  # true of nan, too
            raise click.BadParameter(f"{value} is not between 0 and {most}.", context, option)


def verb(name: str, *, example: str) -> Callable[[Callable[..., Any]], Verb]:
    """Declare a verb; `example` stands at the end of its help."""

    def declare(function: Callable[..., Any]) -> Verb:
        epilog = "\b\nExample:\n" + "\n".join(f"  {line}" for line in example.splitlines())
        make = click.command(name, cls=Verb, epilog=epilog, context_settings=CONTEXT)
        return make(_debug_option(function))

    return declare


def _debug_option(function: _Function) -> _Function:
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


class _SettingOption(click.Option):
    """An option whose errors name where the value came from: a variable, or the settings file."""

    def get_error_hint(self, ctx: click.Context | None) -> str:
        """Name what a person has to correct."""
        source = ctx.get_parameter_source(self.name or "") if ctx is not None else None
        if source is click.core.ParameterSource.ENVIRONMENT:
            return f"'{self.envvar}'"
        if source is click.core.ParameterSource.DEFAULT_MAP:
            return f"'{(self.name or '').replace('_', '-')}' in the settings file"
        return super().get_error_hint(ctx)


def setting_option(name: str, *short: str, **extra: Any) -> Callable[[_Function], _Function]:
    """Declare an option that is a setting (`dashboard.cli.common.settings`)."""
    from dashboard.cli.common.settings import SETTINGS_BY_NAME

    setting = SETTINGS_BY_NAME[name]
    kind: Any = click.Choice(setting.choices) if setting.choices else setting.kind
    flags = setting.flag
    if setting.kind is bool:
        flags, extra = f"{flags}/--no-{flags[2:]}", {"default": None, **extra}
    return click.option(
        *short,
        flags,
        name,
        cls=_SettingOption,
        type=kind,
        metavar=setting.metavar or None,
        envvar=setting.variable,
        shell_complete=completers.clusters if name in ("cluster", "name") else None,
        help=f"{setting.help} [{setting.default}]",
        **extra,
    )


def node_options(function: _Function) -> _Function:
    """Add an option for every setting that nodes must know (`dashboard.cli.common.settings`)."""
    from dashboard.cli.common.settings import NODE_SETTINGS

    for name in reversed(NODE_SETTINGS):
        function = setting_option(name)(function)
    return function


def cluster_option(function: _Function) -> _Function:
    """Add `--cluster NAME|DIR`."""
    return setting_option("cluster", "-c")(function)


def on_option(what: str) -> Callable[[_Function], _Function]:
    """Add `--on`. Its value is "" for this machine."""

    def check(_context: click.Context, _option: click.Parameter, text: str | None) -> str:
        if text is not None:
            from cluster.spec import check_on

            check_on(text)
        return text or ""

    words = f"Run {what} on the hosts of Ray (docs/how-to/hosts.md). [this machine]"
    return click.option("--on", callback=check, metavar="ray[://HOST:PORT]", help=words)


def json_option(function: _Function) -> _Function:
    """Add `--json`."""
    return click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")(
        function
    )


def mode_option(function: _Function) -> _Function:
    """Add `--mode`: what reads promise (docs/explanation/reads.md). The value is a `ReadMode`, or None."""

    def parse(context: click.Context, option: click.Parameter, text: str | None) -> ReadMode | None:
        from cluster.client.types import read_mode

        try:
            return None if text is None else read_mode(text)
        except ValueError as error:
            raise click.BadParameter(str(error), context, option) from None

    return click.option(
        "--mode",
        callback=parse,
        metavar="MODE",
        help="What a read promises: linearizable, lease, follower, or stale:S (at most S seconds old)."
        " [linearizable]",
    )(function)


def attach(cluster: str | None) -> LocalCluster:
    """Connect to the cluster that `--cluster` names; closed when the verb ends."""
    from cluster.local import LocalCluster

    found = LocalCluster.attach(cluster)
    click.get_current_context().call_on_close(found.close)
    return found


def only_cluster() -> str:
    """Return the name of the only running cluster, or else of the only stored one."""
    from cluster.system.known import how_to_begin, known_clusters
    from cluster.system.paths import list_runs

    running = [run.name for run in list_runs() if run.alive]
    names = running or [name for name, _ in known_clusters()]
    if len(names) == 1:
        return names[0]
    remedy = f"choose one of {', '.join(sorted(names))} with --cluster" if names else how_to_begin()
    problem = "there are several clusters" if names else "there is no cluster"
    raise CommandError(Exit.NO_CLUSTER, f"{problem}; {remedy}")


def why_no_quorum(cluster: LocalCluster, error: str) -> str:
    """Return why no leader answered: too few nodes run, says the supervisor; else the client's word."""
    from cluster.view.tables import lost_quorum, obstacles

    with contextlib.suppress(CommandError):  # it is busy, or gone: the client's word has to do
        frame = cluster.last_frame(ASK_S)
        if (lost := lost_quorum(frame)) is not None:
            return lost
        error = "; ".join([error, *obstacles(frame)])
    return f"{error}; see: raftdeck status"


def print_json(document: Mapping[str, Any]) -> None:
    """Print one document on stdout; bytes that are no text appear as base64 strings."""
    click.echo(
        json.dumps(document, default=_plain, ensure_ascii=not encoding.is_unicode(sys.stdout))
    )


def _plain(value: object) -> str:
    import base64

    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return str(value)


def note(text: str) -> None:
    """Tell a person something: on stderr, as everything that is not data."""
    from cluster.system.text import printable

    with contextlib.suppress(OSError):  # the exit code speaks where nothing else can
        click.echo(printable(text, keep="\n\t"), err=True)


def run(group: click.Command, arguments: list[str] | None = None) -> int:
    """Run the command line and return the exit code; no traceback without `--debug`."""
    if NO_ASSERTIONS:
        note(f"Error: {NO_ASSERTIONS}")
        return int(Exit.UNFIT)
    state = State()
    for stream in (sys.stdout, sys.stderr):
        encoding.fall_back(stream, encoding.SIGNS)
    before = signal.signal(signal.SIGTERM, _interrupt)
    hook, sys.unraisablehook = sys.unraisablehook, _interrupt_again
    try:
        code = group.main(args=arguments, prog_name="raftdeck", standalone_mode=False, obj=state)
    except (click.Abort, KeyboardInterrupt):
        return int(Exit.INTERRUPTED)
    except click.ClickException as error:
        error.show()
        return int(Exit.USAGE)
    except Exception as error:  # the edge: everything becomes an exit code here
        return int(Exit.INTERRUPTED) if is_interrupt(error) else _report(error, state)
    finally:
        _flush(sys.stdout)
        _flush(sys.stderr)
        signal.signal(signal.SIGTERM, before)
        sys.unraisablehook = hook
    return code if isinstance(code, int) else int(Exit.HELD)  # an int: `ctx.exit(code)`


def _interrupt_again(ignored: sys.UnraisableHookArgs) -> None:
    """Repeat a Ctrl-C that Python ignored: one that came during a destructor or a weakref callback.

    An import runs such callbacks, so a cluster once ran on after a Ctrl-C in its first moments.
    """
    if isinstance(ignored.exc_value, KeyboardInterrupt):
        signal.signal(signal.SIGALRM, _interrupt)
        signal.setitimer(signal.ITIMER_REAL, 0.01)
    else:
        sys.__unraisablehook__(ignored)


def _flush(stream: TextIO | None) -> None:
    """Send what still waits, or drop it where nobody takes it: a window that was closed, say.

    None: it was closed from the start.
    """
    if stream is None:
        return
    try:
        stream.flush()
    except (OSError, ValueError):
        _drop(stream)


def _drop(stream: TextIO) -> None:
    """Let what is printed go nowhere: Python would try it again at the exit, and end with 120."""
    with contextlib.suppress(OSError, ValueError), open(os.devnull, "wb") as nowhere:
        os.dup2(nowhere.fileno(), stream.fileno())


def _report(error: Exception, state: State) -> int:
    if state.debug:
        import traceback

        traceback.print_exception(error)
    if isinstance(error, CommandError):
        note(f"Error: {error}")
        return int(error.exit_code)
    if isinstance(error, OSError) and is_of_output(error):
        _drop(sys.stdout)
        note(f"Error: the output could not be written: {error.strerror}")
        return int(Exit.UNFIT)
    where = "" if state.debug else "; run it again with --debug for the traceback"
    note(f"Error: internal: {type(error).__name__}: {error}{where}")
    return int(Exit.UNFIT)


def _interrupt(*_: object) -> None:
    raise KeyboardInterrupt


yes_option = click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")


def confirm_removal(question: str) -> None:
    """Return if a person agrees. Raises `CommandError`."""
    if not sys.stdin.isatty():
        raise CommandError(Exit.USAGE, "there is no terminal to ask on; add --yes to remove")
    if not click.confirm(question, err=True):
        raise CommandError(Exit.FAILED, "nothing was removed")
