"""Makes the commands that a message advises act on the cluster that the message is about.

Messages come from supervisors, nodes and libraries, which cannot know how the user has chosen the cluster. So they
advise plain commands, and this module adds `--cluster` wherever the plain command would choose another cluster.

A *verb* is a subcommand of raftdeck, such as "status" or "node kill".
"""

import os
import re
import shlex
from pathlib import Path
from typing import Final

import click

from cluster.common.files.known import known_clusters, options_to_start
from cluster.common.files.paths import list_runs
from dashboard.cli.common.options import CLUSTER_SETTING

_ADVICE: Final = re.compile(
    r"\braftdeck ([a-z-]+(?: (?!raftdeck)[a-z][a-z-]*){0,2})(?=([^;`)&\n]*))"
)
"""Group 1 is the verb, up to three words. Group 2 is the rest of the advised command."""
_NEEDS_NO_CLUSTER: Final = {"-c", "--cluster", "--name", "--data", "--replay", "--help"}


def addressed(text: str, cluster: str, ctx: click.Context) -> str:
    """Add `cluster`, a name or a data directory, to the commands that a message advises.

    `ctx` is the context of the running verb.
    """
    name, data_dir = _identify(cluster)
    is_default = _default_clusters(ctx) in ([name], [cluster])

    def complete(advice: re.Match[str]) -> str:
        """Return one advised command, with the option that selects the cluster if it needs one."""
        words = advice[1].split()
        arguments = advice[2].split()
        # `raftdeck dash NAME` names the cluster by its first argument.
        is_dash_with_name = words[0] == "dash" and (words + arguments)[1:2] == [name]
        if is_dash_with_name or _NEEDS_NO_CLUSTER.intersection(arguments):
            return advice[0]
        if words[0] == "up":  # it selects a cluster with `--name` or `--data`
            verb_words = ["up"]
            option = options_to_start(data_dir) if data_dir else ""
        elif not is_default and (verb_words := _verb_with_cluster(words, ctx)):
            option = f" --cluster {shlex.quote(cluster)}"
        else:
            return advice[0]
        verb = " ".join(["raftdeck", *verb_words])
        return verb + option + advice[0].removeprefix(verb)

    return _ADVICE.sub(complete, text)


def _identify(cluster: str) -> tuple[str, Path | None]:
    """Return the name and the data directory of a cluster that is given by either of them.

    For an unknown cluster, return the text as given, and the directory that it names, if any.
    """
    path = os.path.realpath(os.path.expanduser(cluster))
    for name, data_dir in known_clusters():
        if cluster == name or path == os.path.realpath(data_dir):
            return name, data_dir
    return cluster, Path(path) if os.path.isdir(path) else None


def _default_clusters(ctx: click.Context) -> list[str]:
    """Return the clusters that a command without `--cluster` would choose from."""
    configured = os.environ.get(CLUSTER_SETTING.variable) or (ctx.default_map or {}).get("cluster")
    if configured:
        return [configured]
    running = [run.name for run in list_runs() if run.alive]
    return running or [name for name, _ in known_clusters()]


def _verb_with_cluster(words: list[str], ctx: click.Context) -> list[str]:
    """Return the leading words that name a verb with the option `--cluster`; empty if they name none."""
    command: click.Command | None = ctx.find_root().command
    used = 0
    while isinstance(command, click.Group):
        group = command
        command = group.get_command(ctx, words[used]) if used < len(words) else None
        if command is not None:
            used += 1
        else:
            # The next word is no verb of this group, so the group's default verb would run.
            command = group.commands.get(getattr(group, "default", ""))
    if command is None:
        return []
    takes_cluster = any(option.envvar == CLUSTER_SETTING.variable for option in command.params)
    return words[:used] if takes_cluster else []
