"""The options that many commands share.

A *setting* is an option whose value may also come from an environment variable or from the TOML settings file.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, override

import click

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common import completers

if TYPE_CHECKING:
    from cluster.client.types import ReadMode

_Function = Callable[..., Any]
Decorator = Callable[[_Function], _Function]


def all_of(*options: Decorator) -> Decorator:
    """Join several options into one decorator. The help lists them in this order."""

    def declare(function: _Function) -> _Function:
        for option in reversed(options):  # as stacked decorators apply: the last one first
            function = option(function)
        return function

    return declare


@dataclass(frozen=True, slots=True)
class Setting:
    """One setting. `default` is only a text for the help: a command gets None if the setting is not given."""

    name: str
    kind: type
    help: str
    default: str
    metavar: str = ""
    choices: tuple[str, ...] = ()

    @property
    def variable(self) -> str:
        """The name of the environment variable that sets it."""
        return f"RAFTDECK_{self.name.upper()}"

    @property
    def flag(self) -> str:
        """The long option. Without the leading dashes, it is also the key in the settings file."""
        return "--" + self.name.replace("_", "-")


class _SettingOption(click.Option):
    """An option whose errors name where the value came from: a variable, or the settings file."""

    @override
    def get_error_hint(self, ctx: click.Context | None) -> str:
        """Name the source of a wrong value: the variable, the key in the settings file, or the flag."""
        source = ctx.get_parameter_source(self.name or "") if ctx is not None else None
        if source is click.core.ParameterSource.ENVIRONMENT:
            return f"'{self.envvar}'"
        if source is click.core.ParameterSource.DEFAULT_MAP:
            return f"'{(self.name or '').replace('_', '-')}' in the settings file"
        return super().get_error_hint(ctx)


def option_of(setting: Setting, *short: str, **extra: Any) -> Decorator:
    """Return the click option for a setting. `short` are further flags, such as "-c"; `extra` goes to click."""
    kind: Any = click.Choice(setting.choices) if setting.choices else setting.kind
    flags = setting.flag
    if setting.kind is bool:
        flags += f"/--no-{setting.flag.removeprefix('--')}"
        extra.setdefault("default", None)  # tells "not given" from --no-…
    return click.option(
        *short,
        flags,
        setting.name,
        cls=_SettingOption,
        type=kind,
        metavar=setting.metavar or None,
        envvar=setting.variable,
        shell_complete=completers.clusters if setting.name in ("cluster", "name") else None,
        help=f"{setting.help} [{setting.default}]",
        **extra,
    )


CLUSTER_SETTING: Final = Setting(
    "cluster", str, "Name or data directory of the cluster.", "the only running one", "NAME|DIR"
)
"""Most commands have no other setting, so they do not import the table of settings, which is slow to build."""
cluster_option: Final = option_of(CLUSTER_SETTING, "-c")
yes_option: Final = click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
json_option: Final = click.option(
    "--json", "as_json", is_flag=True, help="Print one JSON document."
)
ascii_option: Final = click.option(
    "--ascii", "ascii_only", is_flag=True, help="Use ASCII characters only."
)
large_option: Final = click.option(
    "--large", is_flag=True, help="Start with the large view, for a projector."
)
light_option: Final = click.option("--light", is_flag=True, help="Start with the light theme.")
group_option: Final = click.option(
    "-g", "--group", type=int, default=0, metavar="N", help="Raft group. [0]"
)


def on_option(what: str) -> Decorator:
    """Return the option `--on`, which runs `what` ("the nodes") on a Ray cluster. Its value is "" for this machine."""

    def check(_context: click.Context, _option: click.Parameter, text: str | None) -> str:
        if text is not None:
            from cluster.emulator.spec import check_on

            check_on(text)
        return text or ""

    help_text = f"Run {what} on the hosts of Ray (docs/how-to/hosts.md). [this machine]"
    return click.option("--on", callback=check, metavar="ray[://HOST:PORT]", help=help_text)


def mode_option(function: _Function) -> _Function:
    """Add `--mode`: the consistency of reads (docs/explanation/reads.md). The value is a `ReadMode`, or None."""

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
        help="Consistency of reads: linearizable, lease, follower, or stale:S (at most S seconds old)."
        " [linearizable]",
    )(function)


def confirm_removal(question: str, *, verb: str = "remove", done: str = "removed") -> None:
    """Ask the user to confirm a removal. Raises `CommandError` if the user declines or cannot be asked.

    `verb` and `done` name the action in those errors, as in "remove" and "removed".
    """
    if not sys.stdin.isatty():
        raise CommandError(
            Exit.USAGE, f"cannot ask for confirmation without a terminal; add --yes to {verb}"
        )
    if not click.confirm(question, err=True):
        raise CommandError(Exit.FAILED, f"nothing was {done}")
