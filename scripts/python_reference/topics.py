"""The text around the docstrings: the first page, and the introduction of each task."""

from typing import Final, NamedTuple

OVERVIEW: Final = """\
# Python reference

raftdeck makes two promises:

1. **A program that follows the manual of the last release keeps working.** The commands, options, JSON fields and Python
   names in that manual stay. One of them changes only where users gain from it, and the changelog then gives the upgrade
   step. A wrong result or an unsafe default is corrected, whatever the manual said.
2. **What a release has stored can be opened by every later one**, unchanged or through a tested migration.

## Public and internal

The public interface is what these pages describe. Import all of it from `raftdeck`. That includes every type that a
public function takes, returns or raises, apart from those of Python and of other libraries.

The packages `cluster`, `node`, `wal` and `dashboard` are the implementation, and so are the members of a class that
these pages leave out. They can change in any release, as can everything else that only the contributors' guide describes.

## Find your task

Each page begins with a complete program. The comment behind each `print` is its output."""

CONVENTIONS: Final = """\
## Conventions

- Keys and values are `bytes`. Nodes are numbered from 1, and groups and partitions from 0.
- A `timeout` is in seconds. Other times have their unit in their name, as in `wait_s` and `heartbeat_ms`.
- A wrong argument raises [an error](errors.md) at the call, and the object remains usable.
- Timeouts follow the real time, also in a test that uses freezegun. For asyncio's own timers, give it `real_asyncio=True`.
- The package is typed, and it loads each name at its first use."""


class Topic(NamedTuple):
    """One page. `example` is a file in docs/examples/python/."""

    title: str
    example: str
    introduction: str


TOPICS: Final = {
    "clusters": Topic(
        "Start and control a cluster",
        "clusters.py",
        "A `ClusterSpec` describes a cluster, and `LocalCluster` runs it as processes on this machine."
        " `LocalCluster.attach` connects to a cluster that `raftdeck up` has started.",
    ),
    "faults": Topic(
        "Inject faults",
        "faults.py",
        "Each fault of the command line is a method of a `LocalCluster`: `raftdeck net isolate leader` is"
        ' `cluster.net.isolate("leader")`. [Faults](../faults.md) lists the selectors, and the defaults that appear'
        " as `...` here.",
    ),
    "testing": Topic(
        "Test a program",
        "testing.py",
        "The pytest fixture `raftdeck` is a `Deck`; [Test your program](../../how-to/test-your-program.md) is its guide."
        " `HistoryRecorder` writes a history for `raftdeck check`, and `Stage` runs a scripted demonstration for an audience.",
    ),
    "status": Topic(
        "Observe a cluster",
        "status.py",
        "A `ClusterFrame` is the state of a cluster at one moment, as `raftdeck status` and the dashboard show it."
        " [Metrics](../figures.md) says what each number counts.",
    ),
    "client": Topic(
        "Read and write keys",
        "client.py",
        "`Client` is for threads, and `AsyncClient` for asyncio. A failed operation raises `DefiniteError` if it was"
        " not applied, and `IndefiniteError` if it may have been. [Reads](../../explanation/reads.md) compares the read modes.",
    ),
    "store": Topic(
        "Use transactions, watches and locks",
        "store.py",
        "`Store` offers etcd's data model without gRPC, on any cluster with one group. The fields mean what they mean"
        " in etcd: `key` and `end` name the keys from `key` up to, but not including, `end`, and an empty `end` names"
        " only `key`. `Percolator` runs transactions across groups.",
    ),
    "dlog": Topic(
        "Produce and consume records",
        "dlog.py",
        "These are the clients of the [distributed log](../../explanation/dlog.md), with its"
        " [groups and transactions](../../explanation/transactions.md). `Warehouse` queries logs with SQL, and needs"
        " the extra `analytics`.",
    ),
    "wal": Topic(
        "Keep a write-ahead log",
        "journal.py",
        "`open_wal` gives a program a [durable log](../../explanation/wal.md) in a directory, without a cluster."
        " `Log` is the layer below it, with the groups and terms that a Raft node needs.",
    ),
    "errors": Topic(
        "Handle errors",
        "errors.py",
        "Most errors belong to one of three families: `ClientError` for keys and records, `CommandError` for"
        " operations on a cluster, and `WalError` for a write-ahead log. A wrong argument raises TypeError or"
        " ValueError. A wrong setting of a cluster or a fault raises `UsageError`, and one of a distributed log `LogError`.",
    ),
}
"""By the keys of `dashboard.public._exports.BY_TASK`."""
