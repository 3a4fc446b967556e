"""Runs a command line, and turns every error and signal into an exit code."""

import contextlib
import io
import os
import signal
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TextIO

import click

from cluster.common.exits import CommandError, Exit, is_of_output
from dashboard.cli.common.manual import with_reading_commands
from dashboard.cli.common.output import is_unicode, note
from node.process.assertions import NO_ASSERTIONS


@dataclass(slots=True)
class State:
    """The global options, and the cluster of the running command. Each run of the program has one."""

    debug: bool = False
    config: Path | None = None
    cluster: str | None = None
    """The name or data directory of the cluster that the command works on, once that is known."""
    context: click.Context | None = None

    def addressed(self, text: str) -> str:
        """Return the message, with `cluster` added to each `raftdeck` command in it that would use another one."""
        if not (self.cluster and self.context and "raftdeck " in text):
            return text
        from dashboard.cli.common.advice import addressed

        with contextlib.suppress(CommandError, OSError):  # on an error, keep the message as it is
            return addressed(text, self.cluster, self.context)
        return text

    def lacks_file(self) -> bool:
        """Tell whether there is no settings file to read: `--config` is not given, and the default file is absent.

        Any other error gives False, so that `file_settings` runs and reports it.
        """
        from cluster.common.files.paths import config_path

        try:
            config_path().stat()
        except (OSError, RuntimeError) as error:  # RuntimeError: the user has no home directory
            return self.config is None and isinstance(error, FileNotFoundError)
        return False

    def file_settings(self) -> dict[str, Any]:
        """Read the settings file: that of `--config`, which must exist, or else the default one."""
        from cluster.common.files.paths import config_path
        from dashboard.cli.common.settings import read_settings

        return read_settings(self.config or config_path(), required=self.config is not None)


def run(group: click.Command, arguments: list[str] | None = None) -> int:
    """Run the command line and return the exit code; no traceback without `--debug`."""
    if NO_ASSERTIONS:  # an error message, if Python runs with -O
        note(f"Error: {NO_ASSERTIONS}")
        return int(Exit.UNFIT)
    state = State()
    if isinstance(sys.stdout, io.TextIOWrapper) and not is_unicode(sys.stdout):
        sys.stdout.reconfigure(errors="backslashreplace")  # as stderr does
    # If the parent process left SIGCHLD ignored, every child would seem to exit with 0.
    if signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    previous_handler = signal.signal(signal.SIGTERM, _interrupt)
    previous_hook = sys.unraisablehook
    sys.unraisablehook = _interrupt_again
    try:
        code = group.main(args=arguments, prog_name="raftdeck", standalone_mode=False, obj=state)
    except click.Abort, KeyboardInterrupt:
        return int(Exit.INTERRUPTED)
    except click.ClickException as error:
        error.show()
        return int(Exit.USAGE)
    except Exception as error:  # the outermost handler: every error becomes an exit code
        return _report(error, state)
    finally:
        _flush(sys.stdout)
        _flush(sys.stderr)
        signal.signal(signal.SIGTERM, previous_handler)
        sys.unraisablehook = previous_hook
    # A command gives an int by returning it or with `ctx.exit`. Anything else is success (HELD, 0).
    return code if isinstance(code, int) else int(Exit.HELD)


def _interrupt_again(ignored: sys.UnraisableHookArgs) -> None:
    """As `sys.unraisablehook`, repeat a Ctrl-C that Python dropped in a destructor or a weakref callback.

    Imports run such callbacks. Without the repeat, a Ctrl-C during the start could leave a cluster running.
    """
    if isinstance(ignored.exc_value, KeyboardInterrupt):
        # An exception from this hook would be dropped too, so let a timer raise it 10 ms later.
        signal.signal(signal.SIGALRM, _interrupt)
        signal.setitimer(signal.ITIMER_REAL, 0.01)
    else:
        sys.__unraisablehook__(ignored)


def _flush(stream: TextIO | None) -> None:
    """Flush a standard stream, or discard its output if the reader is gone.

    `stream` is None if it was closed when the program started.
    """
    if stream is None:
        return
    try:
        stream.flush()
    except OSError, ValueError:
        _discard_output(stream)


def _discard_output(stream: TextIO) -> None:
    """Redirect a broken stream to /dev/null. Otherwise Python's flush at exit fails, with the exit code 120."""
    with contextlib.suppress(OSError, ValueError), open(os.devnull, "wb") as nowhere:
        os.dup2(nowhere.fileno(), stream.fileno())


def _report(error: Exception, state: State) -> int:
    """Print the error that ended a command, and return its exit code."""
    if state.debug:
        import traceback

        traceback.print_exception(error)
    if isinstance(error, CommandError):
        note(state.addressed(f"Error: {with_reading_commands(str(error))}"))
        return int(error.exit_code)
    if isinstance(error, OSError) and is_of_output(error):
        _discard_output(sys.stdout)
        note(f"Error: the output could not be written: {error.strerror}")
        return int(Exit.UNFIT)
    hint = "" if state.debug else "; run it again with --debug for the traceback"
    note(f"Error: internal: {type(error).__name__}: {error}{hint}")
    return int(Exit.UNFIT)


def _interrupt(number: int, _frame: object) -> None:
    """Handle a signal as if it were Ctrl-C."""
    raise KeyboardInterrupt(number)
