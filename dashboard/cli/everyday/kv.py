"""`raftdeck kv`: single operations on the replicated key-value store.

A *revision* numbers a change of the store, as in etcd. *Reserved* keys are those that raftdeck itself uses.
"""

import contextlib
import os
import shlex
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.text.plain import printable
from dashboard.cli.common.clusters import attach, why_no_quorum
from dashboard.cli.common.commands import LazyVerb, verb, verb_group
from dashboard.cli.common.options import cluster_option, json_option, mode_option, yes_option
from dashboard.cli.common.output import note, print_json, print_json_list

if TYPE_CHECKING:
    from cluster.client.api import Client
    from cluster.client.store import Store
    from cluster.client.types import ReadMode
    from cluster.emulator.local import LocalCluster
    from node.kv.model import KeyValue, Select
    from node.kv.outcomes import Outcome
    from node.raft.types import NodeId

KV_SCHEMA: Final = "raftdeck.kv/1"
_CODES: Final = (
    "OK", "ABSENT", "CONFLICT", "SESSION_EXPIRED", "STALE", "BAD_OPERATION", "BATCH_ABORTED",
)  # fmt: skip
"""The names of the values of `Outcome.code`; 0 is OK."""
SHOWN_MAX: Final = 100
"""Bytes of a value that are shown where it is one of many, or part of an error."""
timeout_option: Final = click.option(
    "--timeout",
    type=float,
    metavar="S",
    help="Seconds to wait for an answer. [5; 30 in a slow cluster]",
)
_node: Final = click.option(
    "--node",
    metavar="NODE",
    help="Read from this node (without --mode: from its own copy, as it is).",
)
_local: Final = click.option(
    "--local", is_flag=True, help="Read one node's copy, without the leader. The value may be old."
)
_file: Final = click.option(
    "--file",
    "path",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="Take the value from a file.",
)


_revision: Final = click.option(
    "--revision",
    type=click.IntRange(1),
    metavar="N",
    help="Read the state of a past revision.",
)


def lease_id(_ctx: click.Context, _param: click.Parameter, text: str | None) -> int:
    """Parse the hexadecimal id of a lease, which is a signed 64-bit integer; 0 if none is given."""
    if text is None:
        return 0
    with contextlib.suppress(ValueError):
        number = int(text, 16)
        if abs(number) < 1 << 63:
            return number
    raise click.BadParameter(f"{text!r} is not a hexadecimal id; see: raftdeck kv lease ls")


@verb_group(
    "kv",
    example="raftdeck kv put colour blue",
    verbs={
        name: LazyVerb(".everyday.kv_store", name, text)
        for name, text in {
            "txn": "Compare and change keys at one revision.",
            "watch": "Print every change of some keys, in order.",
            "lease": "Let keys expire automatically.",
            "lock": "Hold a lock, with a fencing token.",
            "compact": "Discard the history before a revision.",
        }.items()
    },
)
def kv() -> None:
    """Read and write keys; reads are linearizable unless --mode or --local says otherwise."""


@verb(
    "put",
    example="raftdeck kv put colour blue\nraftdeck kv put colour red --explain\n"
    "raftdeck kv put photo --file cat.jpg\ndate | raftdeck kv put now",
)
@click.argument("key")
@click.argument("value", required=False)
@_file
@click.option("--lease", callback=lease_id, metavar="ID", help="Delete KEY when this lease ends.")
@click.option(
    "--explain",
    is_flag=True,
    help="Print each step of the write, with its time and its place in each WAL.",
)
@yes_option
@timeout_option
@cluster_option
@json_option
def put(
    key: str,
    value: str | None,
    path: Path | None,
    *,
    timeout: float | None,
    cluster: str | None,
    lease: int,
    as_json: bool,
    explain: bool = False,
    yes: bool = False,
) -> None:
    """Set KEY to VALUE, to a file's content, or to standard input. Prints the new revision."""
    from node.kv.model import Put
    from node.kv.outcomes import Outcome

    key_bytes = key_of(key)
    content = _value(value, path)
    target = attach(cluster)

    def send_and_print(send: Callable[[], Outcome]) -> None:
        """Call `send`, and print its outcome. With `--explain`, print the steps, as text even if it fails."""
        if not explain:
            _print_outcome("put", key_bytes, send(), as_json=as_json)
            return
        from dashboard.cli.everyday.kv_explain import Explanation

        explanation = Explanation(target, key_bytes, content)
        try:
            outcome = explanation.follow(send)
        finally:
            if explanation.steps and not as_json:
                click.echo("\n".join(explanation.lines()))
        if as_json:
            _print_outcome(
                "put", key_bytes, outcome, as_json=True, steps=[*explanation.documents()]
            )

    # Only a `Store` can attach a lease. It raises an error on failure, so the outcome's code is 0 (OK).
    if lease:
        with store_of(target, timeout) as store:
            send_and_print(lambda: Outcome(0, store.do(Put(key_bytes, content, lease)).revision))
    else:
        with _writer(target, key_bytes, timeout, yes=yes) as client:
            send_and_print(lambda: client.put(key_bytes, content, timeout))


@verb("del", example="raftdeck kv del colour")
@click.argument("key")
@yes_option
@timeout_option
@cluster_option
@json_option
def delete(
    key: str, timeout: float | None, cluster: str | None, as_json: bool, *, yes: bool = False
) -> None:
    """Remove KEY. It is not an error if KEY does not exist."""
    key_bytes = key_of(key)
    with _writer(attach(cluster), key_bytes, timeout, yes=yes) as client:
        _print_outcome("del", key_bytes, client.delete(key_bytes, timeout), as_json=as_json)


@verb("cas", example="raftdeck kv cas colour blue green\nraftdeck kv cas --absent lock me")
@click.argument("key")
@click.argument("values", nargs=-1, required=True, metavar="[EXPECTED] VALUE")
@click.option("--absent", is_flag=True, help="Set KEY only if it does not exist.")
@yes_option
@timeout_option
@cluster_option
@json_option
def cas(
    key: str,
    values: tuple[str, ...],
    absent: bool,
    *,
    timeout: float | None,
    cluster: str | None,
    as_json: bool,
    yes: bool = False,
) -> None:
    """Set KEY to VALUE, but only if its value is EXPECTED now.

    With --absent: set KEY only if it does not exist. If the condition is not met, raftdeck prints
    the present value and exits with 1.
    """
    if len(values) != (1 if absent else 2):
        raise click.UsageError("give EXPECTED and VALUE, or --absent and VALUE")
    key_bytes = key_of(key)
    content = _within_limit(os.fsencode(values[-1]))
    expected = None if absent else _within_limit(os.fsencode(values[0]))
    with _writer(attach(cluster), key_bytes, timeout, yes=yes) as client:
        outcome = client.cas(key_bytes, expected, content, timeout)
    _print_outcome("cas", key_bytes, outcome, as_json=as_json)
    if outcome.code != 0:  # 0 is OK
        reason = "absent"
        if _CODES[outcome.code] == "CONFLICT":
            reason = f"its value is {legible(outcome.detail, SHOWN_MAX)}"
        raise CommandError(Exit.FAILED, f"key {key!r} was not changed: {reason}")


@verb(
    "get",
    example="raftdeck kv get colour\nraftdeck kv get colour --mode follower\n"
    "raftdeck kv get colour --local --node n3\nraftdeck kv get --prefix user/",
)
@click.argument("key")
@click.option(
    "--prefix", is_flag=True, help="Print all keys that start with KEY, as kv range does."
)
@_revision
@mode_option
@_local
@_node
@timeout_option
@cluster_option
@json_option
def get(
    key: str,
    mode: ReadMode | None,
    local: bool,
    node: str | None,
    *,
    timeout: float | None,
    revision: int | None,
    cluster: str | None,
    as_json: bool,
    prefix: bool,
) -> None:
    """Print the value of KEY. Exits with 1 if KEY does not exist."""
    from cluster.client.types import GetResult
    from node.kv.model import Select

    if prefix:
        # Run `kv range --prefix KEY` with the other options of this command.
        context = click.get_current_context()
        shared = {name: value for name, value in context.params.items() if name != "key"}
        whole_prefix = {"start": "", "end": "", "limit": 0, "prefix": key}
        context.invoke(range_, **shared | whole_prefix)
        return
    key_bytes = key_of(key)
    target = attach(cluster)
    reader = _reader(target, node, mode, local=local)
    if revision:
        items = list(
            _read_at_revision(target, Select(key_bytes, revision=revision), timeout, mode, reader)
        )
        result = GetResult(revision, items[0] if items else None)
    else:
        with _client(target, "nothing was read") as client:
            result = client.get(key_bytes, timeout, mode=mode, node=reader)
    if as_json:
        item = None if result.item is None else item_json(result.item)
        print_json(
            {"schema": KV_SCHEMA, "op": "get", "revision": result.revision, "node": reader}
            | {"found": item is not None, "item": item}
        )
    elif result.item is not None:
        # A terminal's prompt begins on a line of its own; a file or pipe gets the bytes as they are.
        value = result.item.value
        click.echo(legible(value) if sys.stdout.isatty() else value, nl=sys.stdout.isatty())
    if result.item is None:
        raise CommandError(Exit.FAILED, f"key {key!r} is absent")


@verb(
    "range",
    example="raftdeck kv range\nraftdeck kv range a b --limit 10\nraftdeck kv range --prefix user/",
)
@click.argument("start", default="")
@click.argument("end", default="")
@click.option("--prefix", metavar="TEXT", help="Only keys that start with TEXT.")
@click.option(
    "--limit",
    type=click.IntRange(min=0),
    default=0,
    metavar="N",
    help="Print at most N keys; 0: all. [0]",
)
@_revision
@mode_option
@_local
@_node
@timeout_option
@cluster_option
@json_option
def range_(start: str, end: str, prefix: str | None, **options: Any) -> None:
    """Print the keys from START up to END, in order. END is not included.

    Each line has a key, a tab and its value. On a terminal, long values are cut and control characters
    are escaped; a file or a pipe gets the bytes as they are.
    """
    from cluster.client.types import Range, prefix_end
    from node.kv.model import TO_THE_END, Select

    if prefix is not None and (start or end):
        raise click.UsageError("give --prefix, or START and END")
    if prefix is None:
        start_key = os.fsencode(start)
        end_key = os.fsencode(end)
    else:
        start_key = os.fsencode(prefix)
        end_key = prefix_end(start_key)
    target = attach(options["cluster"])
    reader = _reader(target, options["node"], options["mode"], local=options["local"])
    if options["revision"]:
        limit = min(options["limit"], 1 << 62)  # the request has 64 bits for it
        # As in etcd, an empty key is not "unbounded" here: b"\0" is the lowest key.
        request = Select(start_key or b"\0", end_key or TO_THE_END, options["revision"], limit)
        items = _read_at_revision(target, request, options["timeout"], options["mode"], reader)
        _print_range(items, reader, as_json=options["as_json"])
        return
    with _client(target, "not all keys were read") as client:
        key_range = Range(start_key, end_key, options["limit"])
        scan = client.scan(key_range, options["timeout"], mode=options["mode"], node=reader)
        _print_range(scan, reader, as_json=options["as_json"])


def _print_range(items: Iterable[KeyValue], reader: NodeId | None, *, as_json: bool) -> None:
    """Print each item when it arrives, because a range can be larger than the memory."""
    if as_json:
        head = {"schema": KV_SCHEMA, "op": "range", "node": reader}
        print_json_list(head, "items", map(item_json, items))
    elif sys.stdout.isatty():
        for item in items:
            click.echo(f"{legible(item.key)}\t{legible(item.value, SHOWN_MAX)}")
    else:
        sys.stdout.buffer.writelines(item.key + b"\t" + item.value + b"\n" for item in items)
        sys.stdout.buffer.flush()


for _command in (put, get, delete, range_, cas):
    kv.add_command(_command)


def legible(content: bytes, bytes_max: int = sys.maxsize) -> str:
    """Return bytes as text that is safe for a terminal: escaped where not printable, and cut after `bytes_max`."""
    return printable(content[:bytes_max], keep="\n\t") + ("…" if len(content) > bytes_max else "")


def key_of(text: str) -> bytes:
    """Encode an argument as a key. Raises `CommandError` if it is empty or too long."""
    from node.limits import KEY_BYTES_MAX

    key = os.fsencode(text)
    if not 0 < len(key) <= KEY_BYTES_MAX:
        raise CommandError(
            Exit.USAGE, f"a key must have 1 to {KEY_BYTES_MAX} bytes, not {len(key)}"
        )
    return key


def _value(text: str | None, path: Path | None) -> bytes:
    """Return the value of a put: the argument, the content of `--file`, or else standard input."""
    from node.limits import VALUE_BYTES_MAX

    if text is not None and path is not None:
        raise click.UsageError("give VALUE or --file, not both")
    if text is not None:
        return _within_limit(os.fsencode(text))
    # Read one byte beyond the limit, which is enough to detect a value that is too large.
    if path is not None:
        with path.open("rb") as file:
            return _within_limit(file.read(VALUE_BYTES_MAX + 1))
    if sys.stdin.isatty():
        raise click.UsageError("give VALUE or --file, or send the value to standard input")
    return _within_limit(sys.stdin.buffer.read(VALUE_BYTES_MAX + 1))


def _within_limit(value: bytes) -> bytes:
    """Return a value unchanged. Raises `CommandError` if it is too large."""
    from node.limits import VALUE_BYTES_MAX

    if len(value) > VALUE_BYTES_MAX:
        raise CommandError(Exit.USAGE, f"the value exceeds the limit of {VALUE_BYTES_MAX} bytes")
    return value


def _reader(
    cluster: LocalCluster, node: str | None, mode: ReadMode | None, *, local: bool
) -> NodeId | None:
    """Return the node that `--node` or `--local` chooses for a read; None lets the client choose."""
    if node is None and not local:
        return None
    from cluster.emulator.status.selectors import select
    from node.raft.types import NodeId

    frame = cluster.frame()
    selection = select(node or "random", frame)
    if node is None:  # --local alone reads from a random node, so say which
        note(f"read from n{selection.nodes[0]}")
    else:
        for text in selection.notes:
            note(text)
    if len(selection.nodes) != 1:
        raise CommandError(Exit.USAGE, f"--node {node!r} selects several nodes; name one")
    [reader] = selection.nodes
    leaders = [frame.leader(group) for group in range(frame.groups)]
    if mode is not None and mode.needs_leader and reader not in leaders:
        raise CommandError(
            Exit.USAGE,
            f"only a leader answers in this mode, and n{reader} does not lead; use --mode follower",
        )
    return NodeId(reader)


@contextlib.contextmanager
def _client(cluster: LocalCluster, effect: str = "") -> Iterator[Client]:
    """Yield a client, and turn its errors into `CommandError`: NO_QUORUM after a timeout, otherwise FAILED.

    `effect` tells the user the consequence of an error, such as "nothing was read". Without it, the message says
    whether the write may have been applied.
    """
    from cluster.client.types import ClientError, DefiniteError

    try:
        with cluster.client() as client:
            yield client
    except ClientError as error:
        definite = isinstance(error, DefiniteError)
        effect = effect or ("it was not applied" if definite else "it may have been applied")
        if not error.timed_out:
            raise CommandError(Exit.FAILED, f"{error} ({effect}); see: raftdeck status") from None
        reason = why_no_quorum(cluster, str(error))
        raise CommandError(Exit.NO_QUORUM, f"{effect}: {reason}") from None


@contextlib.contextmanager
def _writer(
    cluster: LocalCluster, key: bytes, timeout: float | None, *, yes: bool
) -> Iterator[Client]:
    """Yield a client for one write to `key`, and turn its errors into `CommandError` as `_client` does.

    If the key is reserved for raftdeck, first warn, ask for confirmation, and save the old value in a file.
    It asks only on a terminal and without `yes`, so that scripts can still change the key.
    """
    from cluster.client.api import for_one_write
    from node.kv.reserved import is_reserved

    if not is_reserved(key):
        with _client(cluster) as client:
            yield for_one_write(client)
        return
    from cluster.operate.replaced import keep_value

    name = shlex.quote(legible(key))
    data_dir = cluster.spec.data_dir
    note(f"warning: {name} is reserved for raftdeck; changing it can stop logs")
    if not yes and sys.stdin.isatty() and not click.confirm("Change it?", err=True):
        raise CommandError(Exit.FAILED, "nothing was changed")
    with _client(cluster, "nothing was changed") as client:
        item = client.get(key, timeout).item
    if item is not None:
        saved_file = keep_value(data_dir, item)
        options = shlex.join(["--file", str(saved_file), "-c", str(data_dir), "--yes"])
        note(f"to restore its value:\n  raftdeck kv put {name} {options}")
    with _client(cluster) as client:
        yield client.allowing_reserved()


@contextlib.contextmanager
def store_of(cluster: LocalCluster, timeout: float | None, effect: str = "") -> Iterator[Store]:
    """Yield a `Store`, the client for revisions, transactions and leases, and turn its errors into `CommandError`.

    The cluster must have one Raft group. `effect` tells the user the consequence of an error: "nothing was read".
    """
    from cluster.client.core import NEEDS_ONE_GROUP
    from cluster.client.store import Store
    from cluster.emulator.local import outline_of
    from node.kv.model import RefusedError, Why

    if outline_of(cluster).groups > 1:
        raise CommandError(Exit.USAGE, NEEDS_ONE_GROUP)
    hints = {
        Why.COMPACTED: "; `raftdeck up --history-bytes` sets how much history is kept",
        Why.LEASE_NOT_FOUND: "; see: raftdeck kv lease ls",
        Why.NO_LEDGER: "; begin one with: raftdeck tune --engine ledger",
    }
    try:
        with _client(cluster, effect) as client:
            yield Store(client, timeout)
    except RefusedError as error:
        # The message has etcd's wording, whose prefix means nothing to a user of this command.
        text = str(error).removeprefix("mvcc: ") + hints.get(error.why, "")
        raise CommandError(Exit.FAILED, text) from None


def _read_at_revision(
    cluster: LocalCluster,
    request: Select,
    timeout: float | None,
    mode: ReadMode | None,
    node: NodeId | None,
) -> Iterator[KeyValue]:
    """Yield the items of a past revision, which are read page by page."""
    from dataclasses import replace

    from cluster.client.paging import items_of

    # A request without an `end` is for a single key.
    effect = "not all keys were read" if request.end else "nothing was read"
    with store_of(cluster, timeout, effect) as store:
        yield from items_of(request, replace(store, mode=mode, node=node).do)


def _print_outcome(
    operation: str, key: bytes, outcome: Outcome, *, as_json: bool, **extra_fields: object
) -> None:
    """Print the new revision after a write, or why it had no effect. `extra_fields` go into the JSON document."""
    code = _CODES[outcome.code]
    if as_json:
        document = {"schema": KV_SCHEMA, "op": operation, "code": code}
        # After a conflict, `detail` is the value that the key has.
        document |= _json_field("key", key) | _json_field("found", outcome.detail)
        print_json(document | {"revision": outcome.revision} | extra_fields)
        return
    if code == "OK":
        click.echo(outcome.revision)
    else:
        note(code.lower())


def item_json(item: KeyValue) -> dict[str, Any]:
    """Return a key with its value, revisions and version as a JSON object."""
    return (
        _json_field("key", item.key)
        | _json_field("value", item.value)
        | {
            "create_revision": item.create_revision,
            "mod_revision": item.mod_revision,
            "version": item.version,
        }
    )


def _json_field(name: str, content: bytes) -> dict[str, str]:
    """Return the JSON field `name` with the bytes as text, or `name_base64` if they are not UTF-8."""
    import base64

    try:
        return {name: content.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(content).decode()}
