"""`raftdeck test --search`: its option, its directory, its time limit and its output."""

import contextlib
import fcntl
import hashlib
import json
import os
import random
import shlex
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import Exit, UsageError
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import JUNIT
from cluster.testing.chaos.plan.request import TestRequest
from dashboard.cli.common.output import file_errors, fitted, note, print_json
from wal.common.quantities import read_quantity

if TYPE_CHECKING:
    from cluster.testing.search.space import Space
    from cluster.testing.search.state import State

LIMIT_S_MIN: Final = 30
LIMIT_S_MAX: Final = 7 * 24 * 3_600
SHRINK_SHARE: Final = 0.1
SHRINK_S_MAX: Final = 600
_CODE: Final = (".toml", ".py", ".sh", ".js", ".jar")
option: Final = click.option(
    "--search",
    metavar="TIME",
    help="Search for bugs for this long, such as 20m, with many short and different runs. Repeat the command to continue after Ctrl-C.",
)


def _limit_of(wanted: Sequence[str], given: Mapping[str, Any], request: TestRequest) -> float:
    """Return the seconds of the search. Raises `UsageError`."""
    own = request.overrides
    others = {
        "the scenario": wanted,
        "--seconds": own.seconds,
        "--repeat": given["repeat"] > 1,
        "the --nemesis options": own.faults or own.interval_s or own.on or own.peer,
        "--simulated": request.is_simulated,
        "--cluster": request.cluster,
        "--on": request.on,
    }
    if names := [name for name, value in others.items() if value]:
        raise UsageError(
            f"--search draws its own runs on new nodes of this machine; leave out {' and '.join(names)}"
        )
    try:
        seconds = float(read_quantity(given["search"], "s"))
    except ValueError as error:
        raise UsageError(f"--search: {error}") from None
    if not LIMIT_S_MIN <= seconds <= LIMIT_S_MAX:
        raise UsageError(f"--search: give a time from {LIMIT_S_MIN}s to 168h, as in --search 20m")
    return seconds


def search(
    wanted: Sequence[str], request: TestRequest, given: Mapping[str, Any], *, as_json: bool
) -> int:
    """Run or continue a search, and print its result. Return the exit code. Raises `CommandError`."""
    from cluster.testing.search import report
    from cluster.testing.search.campaign import Campaign
    from cluster.testing.search.runs import Runs
    from cluster.testing.search.space import Space

    limit_s, space = _limit_of(wanted, given, request), Space(request)
    shrink_s = given["shrink_seconds"] or min(SHRINK_S_MAX, SHRINK_SHARE * limit_s)
    with (
        file_errors(given["out"]),
        _opened(request, given["out"], given["first"]) as (directory, state),
    ):
        note(
            f"{'continuing the' if state.runs else 'a'} search with seed {state.seed}, in {directory}"
        )
        for kind, why in space.left_out.items():
            note(f"left out: {kind}: {why}")
        publish = partial(_write, state, space, directory, given["junit"])
        try:
            # Ctrl-C and the deadline both end a search with its report.
            with contextlib.suppress(KeyboardInterrupt), _deadline(limit_s - state.spent_s, state):
                runs = Runs(space, state, directory, limit_s, publish, jobs=given.get("jobs"))
                Campaign(runs, lambda line: note(fitted(line)), shrink_s).run()
        except BaseException:
            if state.runs:
                note(report.as_text(state, _left_out(state, space)))
            raise
    if as_json:
        print_json(report.as_document(state, _left_out(state, space)))
    else:
        click.echo(fitted(report.as_text(state, _left_out(state, space))))
    if not state.is_over:
        note("the search was interrupted; the same command continues it")
    return int(report.verdict_of(state).exit_code if state.is_over else Exit.INTERRUPTED)


def _left_out(state: State, space: Space) -> dict[str, str]:
    from cluster.testing.search.ingredients import AT_POINTS
    from cluster.testing.search.report import NOT_YET

    return {
        **{
            kind: "no run saw a crash point" if kind in AT_POINTS and not state.points else NOT_YET
            for kind in space.kinds
            if kind not in state.kinds
        },
        **{x: "it never took effect" for x, hits in state.effects.items() if not hits},
        **space.left_out,
        **state.excluded,
    }


def _write(state: State, space: Space, directory: Path, junit: Path | None) -> None:
    from cluster.testing.search.report import as_document, as_junit

    left_out = _left_out(state, space)
    (directory / "results.json").write_text(json.dumps(as_document(state, left_out), indent=1))
    if junit is not None:
        write_output(junit, JUNIT, as_junit(state, left_out))


def _versions(request: TestRequest) -> list[int]:
    """Return when the programs were changed. After a fix, a search begins anew."""
    from cluster.testing.kinds.server.clients.program import client_of
    from cluster.testing.shrink.packing import used_by

    words = [*request.bin, request.overrides.kind or ""]
    if request.program and (server := request.program.server):
        words += [path for one in (server, *server.members) for path in one.programs.values()]
        words.append(server.origin)
        client = client_of(request.program)
        words += [word.rpartition("=")[2] for word in client.flags] if client else []
    files = [Path(word) for word in words if os.path.isfile(word)]
    for path in files:  # it grows meanwhile; other files may be ones that the nodes write
        used = used_by(path, path.read_bytes()) if path.suffix in (".toml", ".py") else ()
        programs = (x for x in used if x.is_file() and (x.suffix in _CODE or os.access(x, os.X_OK)))
        files += sorted({*programs} - {*files})
    return [path.stat().st_mtime_ns for path in files]


def _is_of(state: State, request: TestRequest) -> bool:
    """Tell whether the nodes have the name of those that a search has run on."""
    server = request.program and request.program.server
    name = Path(request.bin[0]).name if request.bin else server.name if server else "raftdeck"
    return not state.system or f"{state.system} ".lower().startswith(f"{name} ".lower())


@contextlib.contextmanager
def _opened(request: TestRequest, out: Path, seed: int | None) -> Iterator[tuple[Path, State]]:
    """Lock an interrupted search of the same nodes and options, or else a new one. `out` can name one."""
    from cluster.testing.chaos.evidence.record import new_directory
    from cluster.testing.search.state import STATE, State, read_state

    program = request.program and request.program.encode()
    tested = program, request.bin, request.overrides, _versions(request)
    identity = hashlib.sha256(repr(tested).encode()).hexdigest()

    def candidates() -> Iterator[tuple[Path, State]]:
        own = read_state(out) if (out / STATE).exists() else None
        if own and own.is_over:
            note(f"the search in {out} has ended, so it cannot continue")
        elif state := own:
            if seed not in (None, state.seed) or not _is_of(state, request):
                what = f"{state.system or 'unknown nodes'} with seed {state.seed}"
                advice = "give these nodes and this seed, or another --out"
                raise UsageError(f"{out} has the search of {what}; {advice}")
            yield out, state
        others = []
        for path in sorted(out.glob(f"*-search-*/{STATE}"), reverse=True):
            try:
                state = read_state(path.parent)
            except UsageError as error:
                note(f"warning: this search cannot continue: {error}")
                continue
            if state.identity == identity and seed in (None, state.seed) and not state.is_over:
                yield path.parent, state
            elif state.identity != identity and not state.is_over and _is_of(state, request):
                others += [path.parent] if state.runs else []
        for other in others[:1]:
            text = "an unfinished search has other options, programs or another recipe"
            note(f"{text}; to continue it nevertheless, add --out {shlex.quote(str(other))}")
        state = State(
            identity, random.SystemRandom().randrange(1_000_000) if seed is None else seed
        )
        yield new_directory(out, "search", state.seed), state

    for directory, state in candidates():
        with (directory / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:  # that search is still running
                continue
            yield directory, state
            return


@contextlib.contextmanager
def _deadline(seconds: float, state: State) -> Iterator[None]:
    """End the last run at the time limit, as Ctrl-C would."""

    def expire(*_: object) -> None:
        if not isinstance(
            sys.exception(), KeyboardInterrupt
        ):  # else Ctrl-C came first, and the search can continue
            state.is_over = True
            raise KeyboardInterrupt

    before = signal.signal(signal.SIGALRM, expire)
    signal.setitimer(signal.ITIMER_REAL, max(1, seconds))
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
