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
"""In any group that has the second word, it is meant by the first."""


_VALUES: Final[Mapping[str, tuple[str, ...]]] = {
    r"[0-9.]+(us|ms|s|m|min|h)": ("--by", "--every", "--for", "--seconds", "--timeout"),
    r"[0-9]+%": ("--odds", "--speed", "--share"),
    r"[0-9.]+": ("--by", "--every", "--odds", "--speed", "--share", "--rate", "--bytes", "--for"),
    r"([nN][0-9]+,?)+|leader|follower": ("--peer",),
}
"""For the shape of a value, the options that it may belong to. The likeliest is first."""


def extra_arguments(command: click.Command, words: Sequence[str]) -> str:
    """Return the error for arguments that a command does not take, with a hint if there is one."""
    text = f"Got unexpected extra argument{('s' if len(words) > 1 else '')} ({' '.join(words)})"
    declared = {flag for each in command.params for flag in each.opts}
    flags = next((row for shape, row in _VALUES.items() if re.fullmatch(shape, words[0])), ())
    if found := [f"{flag} {words[0]}" for flag in flags if flag in declared]:
        return f"{text}; did you mean {' or '.join(found)}?"
    if "--peer" in flags and "selector" in declared:
        return f"{text}; separate nodes with commas, as in n1,n2"
    return text


def known_guesses(group: str, words: Sequence[str]) -> list[str]:
    """Return the commands that the table has for the words after a group ("" or "kv lease")."""
    first = words[0].lower().removeprefix("kafka-").removesuffix(".sh")
    second = [word.lstrip("-") for word in words[1:2]]
    for typed in ([first, *second], [first]):
        line = " ".join([*group.split(), *typed])
        if found := [name for name, guesses in _GUESSES.items() if line in guesses.split(", ")]:
            return found
    return []


def suggestions(group: str, words: Sequence[str], commands: Collection[str]) -> list[str]:
    """Return the commands that a wrong verb may stand for. `commands`: all of them, as "node kill"."""
    word = words[0].lower()
    prefix = f"{group} " if group else ""
    siblings = [name.rpartition(" ")[2] for name in commands if name.rpartition(" ")[0] == group]
    found = known_guesses(group, words)
    if not found and (same := word if word in siblings else _LAST_WORDS.get(word)) in siblings:
        return [f"{prefix}{same}"]
    if found == known_guesses(group, words[:1]):  # the second word told nothing more
        found += [n for n in commands if n.startswith(prefix) and n.endswith(f" {word}")]
    if not found and (near := nearest(word, siblings)):
        found = [prefix + near]
    return list(dict.fromkeys(found))[:SUGGESTIONS_MAX]
