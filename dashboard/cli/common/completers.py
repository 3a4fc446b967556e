"""The names that a shell offers on Tab. None of these functions asks a cluster, so Tab never waits."""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

import click
from click.shell_completion import CompletionItem

from cluster.common.exits import CommandError
from cluster.common.names import NUMBERED


def clusters(_: click.Context, __: click.Parameter, begun: str) -> list[CompletionItem]:
    """Offer the names of running and stopped clusters, or else paths."""
    from cluster.common.files.known import known_clusters

    try:
        return _names_or_paths(dict(known_clusters()), begun)
    except CommandError, OSError:  # the command itself will explain it
        return []


def scenarios(_: click.Context, __: click.Parameter, begun: str) -> list[CompletionItem]:
    """Offer the scenarios that come with raftdeck, or else paths."""
    from cluster.testing.chaos.scenario.files import OPTIONAL_STAGES, names, stages

    return _names_or_paths([*names(), *stages(), *OPTIONAL_STAGES, "all"], begun)


def lessons(_: click.Context, __: click.Parameter, begun: str) -> list[CompletionItem]:
    """Offer the lessons of the course, or else paths."""
    from dashboard.course.catalogue import chaos_scripts, course, tracks

    return _names_or_paths([*course(), *tracks(), *chaos_scripts(), "all"], begun)


def selectors(context: click.Context, _: click.Parameter, begun: str) -> list[str]:
    """Offer the words that select nodes, and the nodes of running clusters, also after a comma."""
    from cluster.common.files.paths import list_runs, nodes_of
    from cluster.emulator.spec import load_spec
    from cluster.emulator.status.selectors import SELECTORS

    nodes: set[str] = set()
    regions: list[str] = []
    with contextlib.suppress(CommandError, OSError):  # the command itself will explain it
        for run in list_runs():
            if context.params.get("cluster") in (None, run.name):
                spec = load_spec(Path(run.holder.data_dir)) if run.holder else None
                nodes.update(map(spec.names if spec else NUMBERED, nodes_of(run.path)))
                regions += [f"region:{name}" for name in spec.hardware.regions] if spec else []
    words = [*filter(str.isalpha, SELECTORS), *sorted(nodes, key=NUMBERED.number), *regions]
    before, comma, last = begun.rpartition(",")
    return [before + comma + word for word in words if word.startswith(last)]


def _names_or_paths(names: Iterable[str], begun: str) -> list[CompletionItem]:
    found = [CompletionItem(name) for name in names if name.startswith(begun)]
    return found if found and os.sep not in begun else [CompletionItem(begun, type="file")]
