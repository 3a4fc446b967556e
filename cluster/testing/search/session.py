"""One invocation of a search: finds or creates its directory, locks it, and ends it at its time limit.

A search that was interrupted continues if the same command is repeated. Its *identity*, a hash of the options and of
the modification times of the programs, decides what "the same" means.
"""

import contextlib
import fcntl
import hashlib
import json
import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.files.output_files import RewrittenOutput
from cluster.common.files.output_kinds import JUNIT
from cluster.kinds.server.clients.program import client_of
from cluster.testing.chaos.evidence.record import new_directory
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.search import report
from cluster.testing.search.campaign import Campaign
from cluster.testing.search.ingredients import AT_POINTS
from cluster.testing.search.runs import Runs
from cluster.testing.search.space import Space
from cluster.testing.search.state import STATE, State, read_state
from cluster.testing.shrink.packing import used_by
from cluster.testing.summary import seeds_from

SHRINK_SHARE: Final = 0.1
SHRINK_S_MAX: Final = 600
_PROGRAM_SUFFIXES: Final = (".toml", ".py", ".sh", ".js", ".jar")

type Say = Callable[[str], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchRequest:
    """What to search, for how long, and where the results go. None leaves a choice to the search."""

    test: TestRequest
    limit_s: float
    out: Path
    """The parent of the search's directory, or the directory of a search to continue."""
    seed: int | None = None
    shrink_s: float | None = None
    jobs: int | None = None
    junit: Path | None = None


@dataclass(frozen=True, slots=True)
class SearchResult:
    """What a search has found so far."""

    state: State
    left_out: dict[str, str]
    """The reason for each kind of fault that was not tested."""


def run_search(request: SearchRequest, *, say: Say, say_progress: Say) -> SearchResult:
    """Run or continue a search, until its time limit or Ctrl-C. Raises `CommandError` or OSError."""
    space = Space(request.test)
    shrink_s = request.shrink_s or min(SHRINK_S_MAX, SHRINK_SHARE * request.limit_s)
    junit = RewrittenOutput(request.junit, JUNIT, say) if request.junit else None
    with _locked_search(request, say) as (directory, state):
        beginning = "continuing the search" if state.runs else "a search"
        say(f"{beginning} with seed {state.seed}, in {directory}")
        for kind, reason in space.left_out.items():
            say(f"left out: {kind}: {reason}")
        publish = partial(_write_results, state, space, directory, junit)
        left_s = request.limit_s - state.spent_s
        try:
            # Ctrl-C and the deadline both end a search with its report.
            with contextlib.suppress(KeyboardInterrupt), _deadline(left_s, state):
                runs = Runs(space, state, directory, request.limit_s, publish, jobs=request.jobs)
                Campaign(runs, say_progress, shrink_s).run()
        except BaseException:
            if state.runs:
                say(report.as_text(state, _untested_kinds(state, space)))
            raise
    return SearchResult(state, _untested_kinds(state, space))


def _untested_kinds(state: State, space: Space) -> dict[str, str]:
    """Return the reason for each kind of fault that the search has not tested."""
    reasons = {}
    for kind in space.kinds:
        if kind not in state.kinds:
            lacks_points = kind in AT_POINTS and not state.points
            reasons[kind] = "no run saw a crash point" if lacks_points else report.NOT_YET
    for kind, effects in state.effects.items():
        if not effects:
            reasons[kind] = "it never took effect"
    return {**reasons, **space.left_out, **state.excluded}


def _write_results(
    state: State, space: Space, directory: Path, junit: RewrittenOutput | None
) -> None:
    """Write the results so far as JSON, and as JUnit XML if that was requested."""
    left_out = _untested_kinds(state, space)
    document = report.as_document(state, left_out)
    (directory / "results.json").write_text(json.dumps(document, indent=1))
    if junit is not None:
        junit.write(report.as_junit(state, left_out))


@contextlib.contextmanager
def _locked_search(request: SearchRequest, say: Say) -> Iterator[tuple[Path, State]]:
    """Lock the first candidate that no other process is running, and yield its directory and state."""
    for directory, state in _candidates(request, say):
        with (directory / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:  # that search is still running
                continue
            yield directory, state
            return


def _candidates(request: SearchRequest, say: Say) -> Iterator[tuple[Path, State]]:
    """Yield the search that `out` names, then the unfinished ones with this identity, and then a new one."""
    identity = _identity_of(request.test)
    if state := _search_in_out(request, say):
        yield request.out, state
    similar: list[Path] = []
    for directory, state in _unfinished_searches(request.out, say):
        if state.identity == identity:
            if request.seed in (None, state.seed):
                yield directory, state
        elif state.runs and _tests_same_system(state, request.test):
            similar.append(directory)
    if similar:
        problem = "an unfinished search has other options, programs or another recipe"
        say(f"{problem}; to continue it nevertheless, add --out {shlex.quote(str(similar[0]))}")
    seed = seeds_from(request.seed).start
    yield new_directory(request.out, "search", seed), State(identity, seed)


def _search_in_out(request: SearchRequest, say: Say) -> State | None:
    """Return the unfinished search whose own directory `out` is. Raises `UsageError` if it does not fit."""
    out = request.out
    if not (out / STATE).exists():
        return None
    state = read_state(out)
    if state.is_over:
        say(f"the search in {out} has ended, so it cannot continue")
        return None
    if request.seed not in (None, state.seed) or not _tests_same_system(state, request.test):
        subject = f"{state.system or 'unknown nodes'} with seed {state.seed}"
        advice = "give these nodes and this seed, or another --out"
        raise UsageError(f"{out} has the search of {subject}; {advice}")
    return state


def _unfinished_searches(out: Path, say: Say) -> Iterator[tuple[Path, State]]:
    """Yield the unfinished searches below `out`, the newest first."""
    for path in sorted(out.glob(f"*-search-*/{STATE}"), reverse=True):
        try:
            state = read_state(path.parent)
        except UsageError as error:
            say(f"warning: this search cannot continue: {error}")
            continue
        if not state.is_over:
            yield path.parent, state


def _identity_of(test: TestRequest) -> str:
    """Return a hash of what is tested. A fix of a program changes it, so that a new search begins."""
    program = test.program.encode() if test.program else None
    tested = program, test.bin, test.overrides, _modification_times(test)
    return hashlib.sha256(repr(tested).encode()).hexdigest()


def _modification_times(test: TestRequest) -> list[int]:
    """Return the modification times of the tested programs, and of the scripts that they use."""
    words = [*test.bin, test.overrides.kind or ""]
    if test.program and (server := test.program.server):
        for member in (server, *server.members):
            words += member.programs.values()
        words.append(server.origin)
        if client := client_of(test.program):
            words += [flag.rpartition("=")[2] for flag in client.flags]
    files = [Path(word) for word in words if os.path.isfile(word)]
    for path in files:  # the loop also visits the files that it appends
        if path.suffix in (".toml", ".py"):
            programs = set(filter(_is_program, used_by(path, path.read_bytes())))
            files += sorted(programs - set(files))
    return [path.stat().st_mtime_ns for path in files]


def _is_program(path: Path) -> bool:
    """Tell code from data files, which the nodes may change in every run."""
    return path.is_file() and (path.suffix in _PROGRAM_SUFFIXES or os.access(path, os.X_OK))


def _tests_same_system(state: State, test: TestRequest) -> bool:
    """Tell whether a stored search ran on nodes of the same name. Their version may differ."""
    if test.bin:
        name = Path(test.bin[0]).name
    elif test.program and test.program.server:
        name = test.program.server.name
    else:
        name = "raftdeck"
    return not state.system or f"{state.system} ".lower().startswith(f"{name} ".lower())


@contextlib.contextmanager
def _deadline(seconds: float, state: State) -> Iterator[None]:
    """Interrupt the block at the time limit, as Ctrl-C would, and mark the search as finished."""

    def expire(*_: object) -> None:
        if isinstance(sys.exception(), KeyboardInterrupt):
            return  # Ctrl-C came first, so the search can be continued later
        state.is_over = True
        raise KeyboardInterrupt

    previous_handler = signal.signal(signal.SIGALRM, expire)
    signal.setitimer(signal.ITIMER_REAL, max(1, seconds))
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous_handler)
