"""Seal, split and merge in the palette. They take the arguments of `raftdeck dlog`; the default is the load's log.

The load is the cluster's built-in load generator. A distributed log has partitions, each for a range of keys.
`deck` is the controller: the state that all pages share.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import LogError
from cluster.emulator.knobs.records import LOG, LOG_STEP
from cluster.emulator.local import LocalCluster
from dashboard.screen.deck import Deck
from dashboard.screen.keys import Key
from dashboard.screen.tuning import Tuning
from node.dlog.catalog import LogSpec

HELP: Final[Mapping[str, str]] = {
    "seal": "seal a log's epochs, and begin new ones: seal [LOG]",
    "split": "give a partition's keys to two new ones: split [LOG] [PARTITION]",
    "merge": "give two partitions' keys to a new one: merge [LOG] [FIRST SECOND]",
}
_PARTITIONS: Final = {"seal": 0, "split": 1, "merge": 2}
"""How many numbers may follow the log."""


def run(deck: Deck, verb: str, typed: str = "") -> None:
    """Parse the arguments of seal, split or merge, `[LOG] [PARTITION…]`, and run the verb in a background thread."""
    words = typed.split()
    partition_count = _PARTITIONS[verb]
    # The first word is the log's name, unless the words can be just the partition numbers.
    has_name = bool(words) and (len(words) != partition_count or not words[0].isdecimal())
    name, numbers = (words[0], words[1:]) if has_name else ("", words)
    if len(numbers) not in (0, partition_count) or not all(
        number.isdecimal() and len(number) < 10 for number in numbers
    ):
        deck.say(f"write it as: {HELP[verb].partition(': ')[2]}")
    else:
        deck.part(Tuning).call(partial(_change, verb, name, [*map(int, numbers)]))


def _change(verb: str, name: str, numbers: list[int], cluster: LocalCluster) -> str:
    """Seal, split or merge partitions of a log, and record it as an event. Return that event's text.

    Without a name, the default log is used. Without partition numbers, split takes the partition with the widest key
    range, and merge takes the first two.
    """
    with Admin(cluster.endpoints()) as admin:
        log = admin.log(name) if name else _default_log(admin)
        if verb == "seal":
            epochs = {
                sealed.now.term for sealed in admin.seal(log.name, _open_partitions(log)).values()
            }
            text = f"sealed {log.name}; new epoch: {', '.join(map(str, sorted(epochs)))}"
        elif verb == "split":
            widest = max(
                _open_partitions(log),
                key=lambda number: log.partitions[number].high - log.partitions[number].low,
            )
            (old,) = numbers or [widest]
            # New partitions are appended, so they have the highest numbers.
            count = len(admin.split(log.name, old).partitions)
            text = f"split partition {old} of {log.name} into {count - 2} and {count - 1}"
        else:
            if len(pair := numbers or _open_partitions(log)[:2]) < 2:
                raise LogError(f"{log.name} has only one open partition; split it first")
            count = len(admin.merge(log.name, pair[0], pair[1]).partitions)
            text = f"merged partitions {pair[0]} and {pair[1]} of {log.name} into {count - 1}"
    # The laboratory recognises this step, and ends its measurement of a knob change there.
    with cluster.as_step(LOG_STEP):
        cluster.mark(text)
    return text


def _default_log(admin: Admin) -> LogSpec:
    """Return the log that a verb means by default: the load's, or the only one."""
    logs = {log.name: log for log in admin.logs()}
    if not logs:
        raise LogError("there is no log; set the load type to records, and start the load")
    if LOG not in logs and len(logs) > 1:
        raise LogError(f"name one of the logs: {', '.join(logs)}")
    return logs.get(LOG) or next(iter(logs.values()))


def _open_partitions(log: LogSpec) -> list[int]:
    """Return the numbers of the open partitions, in the order of their keys."""
    numbers = (number for number, partition in enumerate(log.partitions) if not partition.closed)
    return sorted(numbers, key=lambda number: log.partitions[number].low)


KEYS: Final = tuple(
    Key("", verb, text, partial(run, verb=verb), when="act") for verb, text in HELP.items()
)
