"""The names that a shell offers on Tab. None of these functions asks a cluster, so Tab never waits."""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

import click
from click.shell_completion import CompletionItem

from cluster.common.exits import CommandError
from cluster.common.names import NUMBERED


def clusters(_: click.Context, __: click.Parameter, prefix: str) -> list[CompletionItem]:
    """Offer the names of running and stopped clusters, or else paths."""
    from cluster.common.files.known import known_clusters

    try:
        return _names_or_paths(dict(known_clusters()), prefix)
    except CommandError, OSError:  # the command itself will explain it
        return []


def scenarios(_: click.Context, __: click.Parameter, prefix: str) -> list[CompletionItem]:
    """Offer the scenarios that come with raftdeck, or else paths."""
    from cluster.testing.chaos.scenario.files import OPTIONAL_STAGES, names, stages

    return _names_or_paths([*names(), *stages(), *OPTIONAL_STAGES, "all"], prefix)


def lessons(_: click.Context, __: click.Parameter, prefix: str) -> list[CompletionItem]:
    """Offer the lessons of the course, or else paths."""
    from dashboard.course.catalogue import chaos_scripts, course, tracks

    return _names_or_paths([*course(), *tracks(), *chaos_scripts(), "all"], prefix)


def selectors(context: click.Context, _: click.Parameter, prefix: str) -> list[str]:
    """Offer node selectors: keywords such as "leader", and running nodes and regions. Complete the last of a list."""
    from cluster.emulator.status.selectors import SELECTORS

    keywords = [word for word in SELECTORS if word.isalpha()]
    words = [*keywords, *_nodes_and_regions(context.params.get("cluster"))]
    before, comma, last = prefix.rpartition(",")
    return [before + comma + word for word in words if word.startswith(last)]


def _nodes_and_regions(cluster: str | None) -> list[str]:
    """Return the selectors for the nodes and regions of one running cluster, or of all for None."""
    from cluster.common.files.paths import list_runs, nodes_of
    from cluster.emulator.spec import load_spec

    nodes: set[str] = set()
    regions: list[str] = []
    with contextlib.suppress(CommandError, OSError):  # the command itself will explain the error
        for run in list_runs():
            if cluster not in (None, run.name):
                continue
            spec = load_spec(Path(run.holder.data_dir)) if run.holder else None
            name_of = spec.names if spec else NUMBERED
            nodes.update(name_of(node) for node in nodes_of(run.path))
            if spec:
                regions += [f"region:{name}" for name in spec.hardware.regions]
    return [*sorted(nodes, key=NUMBERED.number), *regions]


def _names_or_paths(names: Iterable[str], prefix: str) -> list[CompletionItem]:
    """Offer the names that begin with `prefix`. If none does, or it has a slash, let the shell offer files."""
    matches = [CompletionItem(name) for name in names if name.startswith(prefix)]
    if matches and os.sep not in prefix:
        return matches
    return [CompletionItem(prefix, type="file")]
