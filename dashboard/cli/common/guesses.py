"""Suggests verbs for a wrong one: a typing error, a verb of another group, or the word of another tool.

It also suggests the option for a value that was given without one.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import click

from cluster.common.text.suggestions import nearest

SUGGESTIONS_MAX: Final = 4

_GUESSES: Final[Mapping[str, str]] = {
    "up": "start, run, create, init, launch, cluster up, cluster start, cluster create",
    "down": "stop, shutdown, cluster down, cluster stop",
    "rm": "delete, remove, destroy, clean, cluster delete",
    "ls": "list, clusters, cluster list, get clusters",
    "status": "ps, info, health, describe, wait, nodes, members, cluster, cluster-info, member, member list,"
    " endpoint status, endpoint health, get nodes, get pods, node ls, node list, node status, alarm",
    "dash": "top, ui, tui, dashboard, monitor",
    "serve": "web, proxy",
    "logs": "log, tail, node logs",
    "dlog": "log, kafka",
    "replay": "events, history, get events",
    "node add": "member add, scale, join",
    "node remove": "member remove, drain, delete node, node rm, node delete",
    "node replace": "member replace, member update",
    "node lead": "move-leader, transfer-leader, elect, leader move, leader transfer, leader set,"
    " leader-election",
    "node kill": "crash, node crash, delete pod",
    "node pause": "freeze, node freeze, node suspend",
    "node resume": "unpause, thaw, node unpause",
    "node restart": "rollout",
    "net": "network",
    "net partition": "split, net split",
    "net delay": "latency, net latency, net slow",
    "net loss": "net drop",
    "net heal": "net restore, net reset",
    "faults": "fault",
    "test": "chaos, scenario, scenarios",
    "kv": "etcdctl, key, keys",
    "kv put": "set, write, kv set, kv write",
    "kv get": "read, kv read",
    "kv del": "delete, kv delete, kv rm, kv remove",
    "kv range": "scan, kv ls, kv list, kv scan, kv keys",
    "kv compact": "compaction, defrag, kv compaction",
    "kv lease renew": "lease keep-alive, kv lease keep-alive",
    "kv lease show": "lease timetolive, kv lease timetolive",
    "kv lease ls": "lease list",
    "dlog ls": "topic, topics, topic list, topics list, dlog topics",
    "dlog create": "topic create, topics create, create topic",
    "dlog describe": "topic describe, topics describe",
    "dlog rm": "topic delete, topics delete",
    "dlog produce": "producer, console-producer, dlog write, dlog append, dlog put, dlog send",
    "dlog consume": "consumer, console-consumer, dlog read, dlog tail, dlog get",
    "dlog groups": "consumer-groups, dlog consumer-groups",
    "dlog trim": "delete-records",
    "sql": "query, select",
    "snapshot save": "backup, snapshot create",
    "load": "perf, check perf, producer-perf-test, stress",
    "bench": "benchmark",
    "sim": "simulate, simulator",
    "lesson": "tutorial, learn, course",
    "config show": "settings, config view, config get",
    "wal dump": "dump-log",
    "--version": "version",
    "docs": "man, manual",
    "--help": "help",
}
"""For a command of raftdeck, what users of etcdctl, kubectl, Docker and Kafka's tools type instead."""

_LAST_WORDS: Final[Mapping[str, str]] = {
    "list": "ls", "delete": "rm", "remove": "rm", "create": "add", "add": "create", "minimize": "minimise",
}  # fmt: skip
"""Synonyms for the last word of a command: in a group that has the verb "ls", "list" means "ls"."""


_VALUES: Final[Mapping[str, tuple[str, ...]]] = {
    r"[0-9.]+(us|ms|s|m|min|h)": ("--by", "--every", "--for", "--seconds", "--timeout"),
    r"[0-9]+%": ("--odds", "--speed", "--share"),
    r"[0-9.]+": ("--by", "--every", "--odds", "--speed", "--share", "--rate", "--bytes", "--for"),
    r"([nN][0-9]+,?)+|leader|follower": ("--peer",),
}
"""For the shape of a value, the options that it may belong to. The likeliest is first."""


def extra_arguments(command: click.Command, words: Sequence[str]) -> str:
    """Return the error for arguments that a command does not take, with a hint if there is one."""
    noun = "arguments" if len(words) > 1 else "argument"
    error = f"Got unexpected extra {noun} ({' '.join(words)})"
    declared = {flag for parameter in command.params for flag in parameter.opts}
    likely_flags = _flags_for_value(words[0])
    if hints := [f"{flag} {words[0]}" for flag in likely_flags if flag in declared]:
        return f"{error}; did you mean {' or '.join(hints)}?"
    # The extra word names a node, so the user probably separated the nodes with spaces.
    if "--peer" in likely_flags and "selector" in declared:
        return f"{error}; separate nodes with commas, as in n1,n2"
    return error


def _flags_for_value(value: str) -> tuple[str, ...]:
    """Return the options that take a value of this shape, the likeliest first."""
    for pattern, flags in _VALUES.items():
        if re.fullmatch(pattern, value):
            return flags
    return ()


def known_guesses(group: str, words: Sequence[str]) -> list[str]:
    """Translate another tool's command into raftdeck's commands, by the table `_GUESSES`.

    `words` were typed after `group`, such as "kv lease", or "" at the top level. Two words are tried before one.
    Kafka's `kafka-topics.sh --list` counts as `topics list`.
    """
    first = words[0].lower().removeprefix("kafka-").removesuffix(".sh")
    attempts = [[first, words[1].lstrip("-")], [first]] if len(words) > 1 else [[first]]
    for attempt in attempts:
        line = " ".join([*group.split(), *attempt])
        if commands := [name for name, guesses in _GUESSES.items() if line in guesses.split(", ")]:
            return commands
    return []


def suggestions(group: str, words: Sequence[str], commands: Collection[str]) -> list[str]:
    """Return the commands that the user may have meant by `words`, which begin with an unknown verb of `group`.

    `commands` has the full names of all commands, such as "node kill".
    """
    word = words[0].lower()
    prefix = f"{group} " if group else ""
    siblings = [name.rpartition(" ")[2] for name in commands if name.rpartition(" ")[0] == group]
    candidates = known_guesses(group, words)
    # The verb is right but for its case, or it is a common synonym, as "list" for "ls".
    synonym = word if word in siblings else _LAST_WORDS.get(word)
    if not candidates and synonym in siblings:
        return [f"{prefix}{synonym}"]
    # Add verbs of this name in subgroups, unless the second word has narrowed the choice.
    if candidates == known_guesses(group, words[:1]):
        candidates += [
            name for name in commands if name.startswith(prefix) and name.endswith(f" {word}")
        ]
    if not candidates and (corrected := nearest(word, siblings)):
        candidates = [prefix + corrected]
    return list(dict.fromkeys(candidates))[:SUGGESTIONS_MAX]
