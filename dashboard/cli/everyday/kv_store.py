"""`raftdeck kv txn|watch|compact|lease|lock`: the commands that work on revisions and leases, as in etcd."""

import contextlib
import json
import math
import os
import re
import shlex
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final, Literal

import click

from cluster.client.store import Store, with_prefix
from cluster.client.types import NoQuorumError
from cluster.common.exits import CommandError, Exit
from cluster.external.workdir.scripts import check_scripts
from dashboard.cli.common import progress
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb, verb_group
from dashboard.cli.common.options import all_of, cluster_option, json_option
from dashboard.cli.common.output import file_errors, note, print_json
from dashboard.cli.everyday.kv import (
    KV_SCHEMA,
    item_json,
    key_of,
    lease_id,
    legible,
    store_of,
    timeout_option,
)
from node.kv import model
from node.kv.model import Compare, Delete, KeyEvent, Put, Select, Step, StoreResult, Txn

PROGRESS_S: Final = 5.0
END_S: Final = 5.0
"""How long a command may take to end after SIGTERM."""
_FIELDS: Final[dict[str, model.Field]] = {
    "value": "value", "version": "version", "create": "create_revision", "mod": "mod_revision",
    "lease": "lease",
}  # fmt: skip
_OPERATORS: Final[dict[str, Literal["=", "!=", "<", ">"]]] = {
    "=": "=", "==": "=", "!=": "!=", "<": "<", ">": ">",
}  # fmt: skip
_COMPARE: Final = re.compile(rf"\s*({'|'.join(_FIELDS)})\((.+?)\)\s*(!=|==?|<|>)(.*)")
_REVISION: Final = click.IntRange(1)
_lease_argument: Final = click.argument("number", metavar="LEASE", callback=lease_id)


_common_options: Final = all_of(timeout_option, cluster_option, json_option)


def _send(request: model.Write | model.Read, options: dict[str, Any]) -> StoreResult:
    """Send one request to the cluster that the options name, and return its result."""
    with store_of(attach(options["cluster"]), options["timeout"]) as store:
        return store.do(request)


def _print_result(options: dict[str, Any], text: str, **document: object) -> None:
    """Print the result of a command: `text` unless it is empty, or with `--json` the fields in `document`."""
    if options["as_json"]:
        print_json({"schema": KV_SCHEMA, "op": click.get_current_context().info_name, **document})
    elif text:
        click.echo(text)


@verb(
    "txn",
    example="raftdeck kv txn --if 'version(owner) = 0' --then 'put owner me' --else 'get owner'",
)
@click.option(
    "--if", "compares", multiple=True, metavar="COMPARE", help="A condition; all must hold."
)
@click.option("--then", multiple=True, metavar="STEP", help="Run this step if all conditions hold.")
@click.option(
    "--else",
    "otherwise",
    multiple=True,
    metavar="STEP",
    help="Run this step if a condition does not hold.",
)
@_common_options
def txn(
    compares: Sequence[str], then: Sequence[str], otherwise: Sequence[str], **options: Any
) -> int:
    """Compare and change keys at one revision. Exits with 1 if a condition does not hold.

    \b
    COMPARE  value|version|create|mod|lease(KEY) =|!=|<|> OPERAND
    STEP     put KEY VALUE | get KEY [END] | del KEY [END]; END may be --prefix

    Each option may be given several times. Quote words with spaces as in a shell.
    """  # noqa: D301 - click needs the character
    if not (compares or then or otherwise):
        raise click.UsageError("give at least one --if, --then or --else")
    request = Txn(
        [_parse_compare(text) for text in compares],
        [_parse_step(text) for text in then],
        [_parse_step(text) for text in otherwise],
    )
    result = _send(request, options)
    note(_txn_headline(request, result))
    items = [item for step in result.results for item in step.items]
    step_documents = [
        {"count": step.count, "items": [item_json(item) for item in step.items]}
        for step in result.results
    ]
    _print_result(
        options,
        "\n".join(f"{legible(item.key)}\t{legible(item.value)}" for item in items),
        succeeded=result.succeeded,
        revision=result.revision,
        results=step_documents,
    )
    return int(Exit.HELD if result.succeeded else Exit.FAILED)


def _txn_headline(request: Txn, result: StoreResult) -> str:
    """Say whether the conditions held, the new revision, and how many keys each `del` removed."""
    parts = ["succeeded" if result.succeeded else "a condition failed"]
    parts.append(f"revision {result.revision}")
    steps = request.then if result.succeeded else request.otherwise
    for step, step_result in zip(steps, result.results, strict=True):
        if isinstance(step, Delete):
            parts.append(f"{step_result.count:,} deleted")
    return "; ".join(parts)


def _parse_compare(text: str) -> Compare:
    """Parse a condition of `--if`, such as `value(colour) = blue`."""
    if match := _COMPARE.fullmatch(text):
        field_name, quoted_key, operator, quoted_operand = match.groups()
        field = _FIELDS[field_name]
        with contextlib.suppress(ValueError):  # bad quotes, several words, or a bad number
            (key,) = shlex.split(quoted_key)
            (word,) = shlex.split(quoted_operand)
            operand = _parse_operand(word, field)
            return Compare(key_of(key), field, _OPERATORS[operator], operand)
    raise click.UsageError(f"--if {text!r}: write it like 'value(colour) = blue' or 'mod(a) > 7'")


def _parse_operand(word: str, field: model.Field) -> bytes | int:
    """Parse what a field is compared with: bytes, the hexadecimal id of a lease, or a number. Raises ValueError."""
    if field == "value":
        return os.fsencode(word)
    number = int(word, 16 if field == "lease" else 10)
    if abs(number) >= 1 << 63:
        raise ValueError(f"{word} does not fit into 64 bits")
    return number


def _parse_step(text: str) -> Step:
    """Parse a step of `--then` or `--else`, such as `put owner me`. A range with the end b"" is a single key."""
    with contextlib.suppress(ValueError):  # a quote is not closed
        match shlex.split(text):
            case ["get", "--prefix", prefix] | ["get", prefix, "--prefix"]:
                return Select(*with_prefix(os.fsencode(prefix)))
            case ["del", "--prefix", prefix] | ["del", prefix, "--prefix"]:
                return Delete(*with_prefix(os.fsencode(prefix)))
            case [_, *words] if any(word.startswith("--") for word in words):
                pass  # refused below: taken as a key, an unknown option could delete a wrong range
            case ["put", key, value]:
                return Put(key_of(key), os.fsencode(value))
            case ["get", key]:
                return Select(key_of(key), b"")
            case ["get", key, end]:
                return Select(key_of(key), os.fsencode(end))
            case ["del", key]:
                return Delete(key_of(key), b"")
            case ["del", key, end]:
                return Delete(key_of(key), os.fsencode(end))
    raise click.UsageError(
        f"{text!r}: a step is put KEY VALUE, get KEY [END], or del KEY [END]; END may be --prefix"
    )


@verb("compact", example="raftdeck kv compact 2")
@click.argument("revision", type=_REVISION)
@_common_options
def compact(revision: int, **options: Any) -> None:
    """Discard the history before REVISION. The keys stay."""
    # The limit keeps the number within the 64 bits that the request has for it.
    result = _send(model.Compact(min(revision, 1 << 62)), options)
    _print_result(
        options, f"the history begins at {revision}", oldest=revision, revision=result.revision
    )


@verb(
    "watch",
    example="raftdeck kv watch colour\nraftdeck kv watch --prefix user/ --revision 1 --count 10",
)
@click.argument("key", required=False)
@click.argument("end", default="")
@click.option("--prefix", metavar="TEXT", help="Watch all keys that start with TEXT.")
@click.option("--revision", type=_REVISION, metavar="N", help="Begin at this revision. [the next]")
@click.option("--only", type=click.Choice(["put", "delete"]), help="Show only events of this kind.")
@click.option("--count", "most", type=click.IntRange(1), metavar="N", help="End after N events.")
@click.option(
    "--progress", is_flag=True, help="Also print the current revision of the watch, every 5 s."
)
@_common_options
def watch(key: str | None, end: str, prefix: str | None, **options: Any) -> None:
    """Print every change of KEY, of the keys up to END, or of all keys, in order, until Ctrl-C.

    A line has the revision, put or delete, the key and the value. With --json, each line is a document,
    which also has the previous value. Exits with 1 if the history no longer has the next revision.
    """
    if prefix is not None and key is not None:
        raise click.UsageError("give --prefix, or KEY and END")
    if key is None:
        key_range = with_prefix(os.fsencode(prefix or ""))
    else:
        key_range = key_of(key), os.fsencode(end)
    printed = 0
    last_progress_s = time.monotonic()
    with store_of(attach(options["cluster"]), options["timeout"], "the watch has ended") as store:
        for result in _watch_through_outages(store, key_range, options["revision"] or 0):
            for event in result.events:
                # The item of a delete event has the version 0.
                kind = "put" if event.item.version else "delete"
                if options["only"] in (None, kind):
                    _print_event(event.item.mod_revision, kind, event, options)
                    printed += 1
                    if printed == options["most"]:  # the value of --count
                        return
            if options["progress"] and time.monotonic() > last_progress_s + PROGRESS_S:
                # Report only a revision whose events have all been delivered.
                next_revision = result.next_event[0]
                _print_event(min(result.revision, next_revision - 1), "progress", None, options)
                last_progress_s = time.monotonic()


def _watch_through_outages(
    store: Store, keys: tuple[bytes, bytes], revision: int
) -> Iterator[StoreResult]:
    """Yield the results of a watch on the range `keys`, from `revision` on (0: from now).

    While the cluster has no quorum, retry from the first revision that has not been delivered.
    """
    while True:
        try:
            for result in store.watch(*keys, revision):
                revision = result.next_event[0]  # the next revision to deliver
                yield result
        except NoQuorumError:
            if not revision:  # the watch has not begun, so there is nothing to continue
                raise
            # This raises an error if the cluster has stopped, which ends the retries.
            attach(click.get_current_context().params["cluster"]).close()
            note(f"no quorum; the watch will continue at revision {revision}")


def _print_event(revision: int, kind: str, event: KeyEvent | None, options: dict[str, Any]) -> None:
    """Print one line of a watch. `event` is None for a progress line."""
    if options["as_json"]:
        document: dict[str, object] = {"schema": KV_SCHEMA, "op": kind, "revision": revision}
        if event:
            document["item"] = item_json(event.item)
            document["previous"] = item_json(event.previous) if event.previous else None
        click.echo(json.dumps(document))
    else:
        columns = [str(revision), kind]
        if event:
            columns += [legible(event.item.key), legible(event.item.value)]
        click.echo("\t".join(columns))


@verb_group("lease", example="raftdeck kv lease grant 10\nraftdeck kv put here yes --lease ID")
def lease() -> None:
    """Let keys expire automatically. The id of a lease is hexadecimal, as in etcdctl."""


@verb("grant", example="raftdeck kv lease grant 60")
@click.argument("seconds", type=click.IntRange(model.TTL_S_MIN, model.TTL_S_MAX))
@_common_options
def grant(seconds: int, **options: Any) -> None:
    """Create a lease that expires after SECONDS. Prints its id."""
    result = _send(model.Grant(seconds), options)
    _print_result(options, f"{result.lease:x}", lease=f"{result.lease:x}", ttl_s=result.ttl_s)


@verb("revoke", example="raftdeck kv lease revoke 2a")
@_lease_argument
@_common_options
def revoke(number: int, **options: Any) -> None:
    """End a lease now, and delete its keys. Prints the revision."""
    revision = _send(model.Revoke(number), options).revision
    _print_result(options, str(revision), revision=revision)


@verb("renew", example="raftdeck kv lease renew 2a")
@_lease_argument
@_common_options
def renew(number: int, **options: Any) -> None:
    """Renew a lease for its full time to live."""
    result = _send(model.KeepAlive(number), options)
    _print_result(options, f"{result.ttl_s} s left", ttl_s=result.ttl_s)


@verb("show", example="raftdeck kv lease show 2a")
@_lease_argument
@_common_options
def show(number: int, **options: Any) -> None:
    """Print the time that a lease has left, and its keys."""
    result = _send(model.TimeToLive(number, keys=True), options)
    keys = [legible(item.key) for item in result.items]
    text = "\n".join([f"{result.left_s} of {result.ttl_s} s left", *keys])
    _print_result(options, text, left_s=result.left_s, ttl_s=result.ttl_s, keys=keys)


@verb("ls", example="raftdeck kv lease ls")
@_common_options
def list_leases(**options: Any) -> None:
    """Print the ids of all leases."""
    ids = [f"{number:x}" for number in _send(model.ReadSummary(leases=True), options).leases]
    _print_result(options, "\n".join(ids), leases=ids)


for _command in (grant, renew, revoke, show, list_leases):
    lease.add_command(_command)


@verb(
    "lock",
    example="raftdeck kv lock printer\nraftdeck kv lock printer -- printenv RAFTDECK_LOCK_TOKEN",
)
@click.argument("name")
@click.argument("command", nargs=-1)
@click.option(
    "--ttl",
    type=click.IntRange(model.TTL_S_MIN, 86_400),
    default=10,
    metavar="S",
    help="If this process dies, the lock is free after S seconds. [10]",
)
@click.option(
    "--wait",
    type=float,
    metavar="S",
    help="Give up after S seconds. [never]",
)
@_common_options
def lock(name: str, command: Sequence[str], ttl: int, wait: float | None, **options: Any) -> int:
    """Wait for a lock. Hold it while COMMAND runs, or until Ctrl-C.

    COMMAND gets the fencing token in RAFTDECK_LOCK_TOKEN; without COMMAND it is printed. A holder that pauses
    can lose the lock without knowing. So send the token with each write, and let the receiver refuse a
    token that is lower than one it has seen.

    Exits as COMMAND does, or with 1 if the lease has ended. Then COMMAND gets SIGTERM.
    """
    lost = threading.Event()
    check_scripts(command)  # refuse a script that cannot start before waiting for the lock
    with (
        store_of(attach(options["cluster"]), options["timeout"]) as store,
        store.lease(ttl, lost.set) as own_lease,
    ):
        try:
            with progress.showing("waiting for the lock"):
                held = store.acquire(key_of(name), own_lease, math.inf if wait is None else wait)
        except TimeoutError as error:
            raise CommandError(Exit.FAILED, f"{name}: {error}") from None
        if command:
            code = _run_until(lost, command, held.token)
        else:
            _print_result(options, str(held.token), token=held.token, key=legible(held.key))
            lost.wait()  # until the lease is lost, or Ctrl-C
            code = Exit.FAILED
        if lost.is_set():
            raise CommandError(Exit.FAILED, f"the lock {name} is lost: its lease was not renewed")
    return code


def _run_until(lost: threading.Event, command: Sequence[str], token: int) -> int:
    """Run a command with the fencing token, and stop it once `lost` is set. Return its exit code as a shell does."""
    with file_errors(command[0], Exit.USAGE):
        process = subprocess.Popen(command, env=os.environ | {"RAFTDECK_LOCK_TOKEN": str(token)})
    # Forward a hangup. If it ended this process, the command could continue without the lock.
    previous_handler = signal.signal(signal.SIGHUP, lambda number, _: process.send_signal(number))
    try:
        while process.poll() is None and not lost.wait(0.02):
            continue
    finally:
        signal.signal(signal.SIGHUP, previous_handler)
        # These calls do nothing if the command has ended.
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(END_S)
        process.kill()
    code = process.wait()
    return code if code >= 0 else 128 - code  # a negative code is the number of a signal
