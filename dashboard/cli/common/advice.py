"""Makes the commands that a message advises act on the cluster that the message is about.

Messages come from supervisors, nodes and libraries, which cannot know how the user has chosen the cluster. So they
advise plain commands, and this module adds the option wherever the plain command would choose another cluster.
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
_COMPLETE: Final = {"-c", "--cluster", "--name", "--data", "--replay", "--help"}


def addressed(text: str, cluster: str, ctx: click.Context) -> str:
    """Add `cluster`, a name or a data directory, to the advised commands. `ctx` is that of the present verb."""
    known, place = known_clusters(), os.path.realpath(os.path.expanduser(cluster))
    same = (x for x in known if cluster == x[0] or place == os.path.realpath(x[1]))
    name, data_dir = next(same, (cluster, Path(place) if os.path.isdir(place) else None))
    preset = os.environ.get(CLUSTER_SETTING.variable) or (ctx.default_map or {}).get("cluster")
    running = [run.name for run in list_runs() if run.alive]
    implied = [preset] if preset else running or [each for each, _ in known]
    choice = "" if implied in ([name], [cluster]) else f" --cluster {shlex.quote(cluster)}"

    def complete(found: re.Match[str]) -> str:
        words, rest = found[1].split(), found[2].split()
        if _COMPLETE.intersection(rest) or (words[0] == "dash" and name in (words + rest)[1:2]):
            return found[0]
        if words[0] == "up":
            length, option = 1, options_to_start(data_dir) if data_dir else ""
        else:
            length, option = _verb_with_cluster(words, ctx) if choice else 0, choice
        verb = " ".join(["raftdeck", *words[:length]])
        return verb + option + found[0].removeprefix(verb) if length else found[0]

    return _ADVICE.sub(complete, text)


def _verb_with_cluster(words: list[str], ctx: click.Context) -> int:
    """Return how many of the first words name a verb that has the setting `cluster`; otherwise 0."""
    command, length = ctx.find_root().command, 0
    while isinstance(command, click.Group):
        named = command.get_command(ctx, words[length]) if words[length:] else None
        length += named is not None
        if not (inner := named or command.commands.get(getattr(command, "default", ""))):
            return 0
        command = inner
    return length if any(x.envvar == CLUSTER_SETTING.variable for x in command.params) else 0
