"""`raftdeck ledger`: audits the ledger, an append-only storage engine whose entries form a Merkle tree.

A head is the ledger's size and Merkle root, signed by the leader. A proof is the list of hashes which shows that an
entry is in the ledger, or that the ledger continues an earlier head. Each node has a ledger for each Raft group.
A ledger has ended if the cluster has switched to another engine; its files are kept.
"""

from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from cluster.common.exits import CommandError, Exit
from cluster.common.files.paths import default_data_dir
from cluster.common.text.plain import read_text
from cluster.emulator.local import names_directory
from cluster.emulator.spec import load_spec, require_extra
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb, verb_group
from dashboard.cli.common.options import cluster_option, json_option
from dashboard.cli.common.output import print_json
from dashboard.cli.everyday.kv import key_of, legible, store_of, timeout_option
from node.engines.directory import DAMAGED, ENGINE_DIRECTORY
from node.engines.ledger import CheckedLedger, read_head
from node.engines.merkle import MerkleTree
from node.engines.proofs import Proof, SignedHead
from node.engines.protocol import EngineError
from node.engines.switch import ENDED
from node.formats import NewerFormatError
from node.kv.model import Item, ReadProof
from node.kv.records import unpack_record

_SCHEMA: Final = "raftdeck.ledger/1"
_since: Final = click.option(
    "--since",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="Also check that the ledger continues this earlier output of `raftdeck ledger head`.",
)


@verb_group(
    "ledger",
    example="raftdeck ledger head > monday.json\nraftdeck ledger prove colour --since monday.json",
)
def ledger() -> None:
    """Audit a cluster whose engine is the ledger."""


@verb("head", example="raftdeck ledger head > monday.json")
@_since
@timeout_option
@cluster_option
@json_option
def head(**options: Any) -> None:
    """Print the size and the Merkle root of the ledger, signed by the leader. This is always JSON."""
    # Every proof includes the head, so ask for that of the empty key.
    print_json({"schema": _SCHEMA, **msgspec.to_builtins(_fetch_proof(b"", options).head)})


@verb("prove", example="raftdeck ledger prove colour --since monday.json")
@click.argument("key")
@_since
@timeout_option
@cluster_option
@json_option
def prove(key: str, **options: Any) -> None:
    """Fetch and check the proof that the value of KEY is an entry of the ledger."""
    proof = _fetch_proof(key_of(key), options)
    entry = proof.entry
    item = unpack_record(entry.data) if entry and entry.data else None
    if entry is None or not isinstance(item, Item) or item.key != key_of(key):
        raise CommandError(Exit.FAILED, f"key {key!r} is absent")
    if options["as_json"]:
        print_json({"schema": _SCHEMA, **msgspec.to_builtins(proof)})
        return
    proven = f"it is one of {proof.head.size:,} entries ({len(proof.inclusion)} hashes)"
    if options["since"]:
        proven += f"; they continue {options['since']} ({len(proof.consistency)} hashes)"
    lines = {
        "id": entry.id,
        "key": legible(item.key),
        "data": f"{legible(item.value, 100)} (revision {item.mod_revision})",
        "timestamp": f"{entry.timestamp} ms of replicated time",
        "hash": _base64(entry.hash),
        "link": _base64(entry.link),
        "root": _base64(proof.head.root),
        "signed by": _base64(proof.head.public_key),
        "proven": proven,
    }
    click.echo("\n".join(f"{name:<10} {text}" for name, text in lines.items()))


@verb(
    "verify",
    example="raftdeck ledger verify\nraftdeck ledger verify --cluster deck --since monday.json",
)
@_since
@cluster_option
@json_option
def verify(since: Path | None, cluster: str | None, as_json: bool) -> int:
    """Check every byte of every ledger, and name a damaged entry.

    With --cluster, the cluster may be stopped. Exits with 1 if a ledger is damaged. A node that is behind has fewer
    entries, and so another root. The entries that two nodes both have must be equal. Ledgers that a change of the
    engine has ended are checked too, but they satisfy --since only while there is no present one.
    """
    earlier = _read_earlier_head(since)
    directories = list(_ledger_directories(cluster))
    ledgers: dict[Path, CheckedLedger] = {}
    flaws: dict[Path, str] = {}
    active_trees: dict[Path, MerkleTree] = {}
    for directory in directories:
        try:
            if directory.suffix == DAMAGED:
                raise EngineError(
                    f"the node has rebuilt a damaged ledger, and kept it as {directory}"
                )
            ledgers[directory] = checked = CheckedLedger(directory)
            if not _has_ended(directory):
                _require_same(directory, checked.tree, active_trees)
                active_trees[directory] = checked.tree
        except NewerFormatError as error:
            raise CommandError(Exit.UNFIT, str(error)) from None
        except (EngineError, OSError) as error:
            flaws[directory] = str(error)
    is_outdated = False
    if since and earlier:
        all_ended = all(map(_has_ended, directories))
        head_flaws, is_outdated = _check_against_head(ledgers, earlier, since, all_ended=all_ended)
        flaws |= head_flaws
    _print_ledgers(directories, ledgers, flaws, as_json=as_json)
    if flaws:
        raise CommandError(
            Exit.FAILED,
            "a ledger was changed. Stop its node, move the directory away, and start the node again",
        )
    if is_outdated:
        raise CommandError(
            Exit.FAILED,
            f"{since} is the head of a ledger that a change of the engine has ended, and the present"
            " one does not continue it. If that change was intended, save a new head",
        )
    return int(Exit.HELD)


for _command in (head, prove, verify):
    ledger.add_command(_command)


def _print_ledgers(
    directories: list[Path],
    ledgers: dict[Path, CheckedLedger],
    flaws: dict[Path, str],
    *,
    as_json: bool,
) -> None:
    """Print the flaw of each ledger, or its size and root if it is intact."""
    rows = [
        {
            "node": _node_name(directory),
            "intact": directory not in flaws,
            "text": flaws.get(directory) or _describe(directory, ledgers[directory].tree),
        }
        for directory in directories
    ]
    if as_json:
        print_json({"schema": _SCHEMA, "ledgers": rows})
        return
    for row in rows:
        state = "intact" if row["intact"] else "DAMAGED"
        click.echo(f"{row['node']} {state}: {row['text']}")


def _node_name(directory: Path) -> str:
    """Return the node that owns a ledger, whose path ends in NODE/ENGINE_DIRECTORY/GROUP."""
    return directory.parts[-3]


def _has_ended(directory: Path) -> bool:
    """Tell whether a ledger was closed because the cluster switched to another engine."""
    return directory.suffix.startswith(ENDED)


def _describe(directory: Path, tree: MerkleTree) -> str:
    """Return the size and the Merkle root of an intact ledger, in words."""
    ended = f"; it has ended, and is kept as {directory.name}" if _has_ended(directory) else ""
    return f"{tree.size:,} entries, root {_base64(tree.root(tree.size))}{ended}"


def _check_against_head(
    ledgers: dict[Path, CheckedLedger], head: SignedHead, source: Path, *, all_ended: bool
) -> tuple[dict[Path, str], bool]:
    """Check that the ledgers continue an earlier signed head, which was read from `source`.

    Return the flaws by directory, and whether the head is outdated: only ended ledgers continue it, although
    the cluster has active ones. With `all_ended`, the cluster has no active ledger, so the ended ones are checked.
    """
    errors = {}
    for directory, ledger in ledgers.items():
        try:
            ledger.require(head, source)
        except (EngineError, OSError) as error:
            errors[directory] = str(error)
    matching = ledgers.keys() - errors.keys()
    # Only ended ledgers continue the head, so it is outdated; that is no flaw of the active ledgers.
    if matching and not all_ended and all(map(_has_ended, matching)):
        return {}, True
    # The active ledgers, or the ended ones if there is no active one.
    relevant = {directory for directory in ledgers if _has_ended(directory) == all_ended}
    # A node has a ledger for each group, and the head belongs to only one of them.
    matching_nodes = {directory.parent for directory in matching & relevant}
    flaws = {
        directory: reason
        for directory, reason in errors.items()
        if directory in relevant and directory.parent not in matching_nodes
    }
    return flaws, False


def _require_same(directory: Path, tree: MerkleTree, others: dict[Path, MerkleTree]) -> None:
    """Raise `EngineError` if two ledgers of a group differ in the entries that both have."""
    for other_directory, other_tree in others.items():
        size = min(tree.size, other_tree.size)
        if other_directory.name == directory.name and tree.root(size) != other_tree.root(size):
            raise EngineError(
                f"its first {size:,} entries differ from those of {_node_name(other_directory)}: one of the two was rewritten"
            )


def _ledger_directories(cluster: str | None) -> Iterator[Path]:
    """Yield the directory of every ledger of a running or stopped cluster: ended, damaged and active ones."""
    try:
        data_dir = attach(cluster).spec.data_dir
    except CommandError:
        if cluster is None:
            raise
        # The cluster is not running, so find its files by its path or name.
        data_dir = Path(cluster) if names_directory(cluster) else default_data_dir(cluster)
    spec = load_spec(data_dir)
    if spec is None:
        raise CommandError(Exit.NO_CLUSTER, f"there is no cluster {cluster!r}; see: raftdeck ls")
    ended = [
        directory
        for node in spec.node_ids
        for directory in sorted(spec.node_dir(node).glob(f"{ENGINE_DIRECTORY}/*{ENDED}*"))
    ]
    if spec.engine != "ledger" and not ended:
        raise CommandError(Exit.USAGE, f"the engine of {spec.name} is {spec.engine}, not ledger")
    spec.require_local("ledger verify")
    yield from ended
    if spec.engine == "ledger":
        for node in spec.node_ids:
            yield from sorted(spec.node_dir(node).glob(f"{ENGINE_DIRECTORY}/*{DAMAGED}"))
            yield from (
                spec.node_dir(node) / ENGINE_DIRECTORY / str(group) for group in range(spec.groups)
            )


def _read_earlier_head(path: Path | None) -> SignedHead | None:
    """Read the signed head that `--since` names; None without that option."""
    # Every ledger command calls this, so a missing signature library is reported here, even without --since.
    require_extra("engines", "nacl")
    try:
        return None if path is None else read_head(path, content=read_text(path).encode())
    except EngineError as error:
        raise CommandError(Exit.USAGE, str(error)) from None


def _fetch_proof(key: bytes, options: dict[str, Any]) -> Proof:
    """Fetch and verify the proof for a key, also against the head of `--since`. Raises `CommandError` if invalid."""
    earlier = _read_earlier_head(options["since"])
    with store_of(attach(options["cluster"]), options["timeout"], "nothing was read") as store:
        proof = store.do(ReadProof(key, earlier.size if earlier else 0)).proof
    assert proof is not None
    if flaw := proof.flaw(earlier):
        raise CommandError(Exit.FAILED, f"{flaw}; see: raftdeck ledger verify")
    return proof


def _base64(hashed: bytes) -> str:
    """Return a hash in base64, as the JSON output has it."""
    return b64encode(hashed).decode()
