"""The Merkle tree against RFC 6962, a naive tree and pymerkle; the ledger against every changed byte."""

from contextlib import closing
from functools import cache
from hashlib import sha256
from itertools import accumulate
from unittest.mock import Mock

import pymerkle
import pytest
from msgspec.structs import replace

from node.engines.entries import read_entries
from node.engines.ledger import CheckedLedger, LedgerEngine
from node.engines.merkle import MerkleTree, is_consistent, is_included, leaf_hash
from node.engines.protocol import EngineError

# The reference vectors for RFC 6962, from Certificate Transparency (transparency-dev/merkle, testonly).
LEAVES = ["", "00", "10", "2021", "3031", "40414243", "5051525354555657", "606162636465666768696a6b6c6d6e6f"]  # fmt: skip
ROOTS = [
    "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
    "6e340b9cffb37a989ca544e6bb780a2c78901d3fb33738768511a30617afa01d",
    "fac54203e7cc696cf0dfcb42c92a1d9dbaf70ad9e621f4bd8d98662f00e3c125",
    "aeb6bcfe274b70a14fb067a5e5578264db0fa9b51af5e0ba159158f329e06e77",
    "d37ee418976dd95753c1c73862b9398fa2a2cf9b4ff0fdfe8b30cd95209614b7",
    "4e3bbb1f7b478dcfe71fb631631519a3bca12c9aefca1612bfce4c13a86264d4",
    "76e67dadbcdf1e10e1b74ddc608abd2f98dfb16fbce75277b5232a127f2087ef",
    "ddb89be403809e325750d3d263cd78929c2942b7942a34b77e122c9594a74c8c",
    "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328",
]
ENTRIES = tuple(b"entry %d" % number for number in range(64))


def tree_of(entries, block=4):
    hashes = [*map(leaf_hash, entries)]
    tree = MerkleTree(lambda number: hashes[number * block :][:block], block)
    for start in range(0, len(hashes), 7):
        tree.extend(hashes[start : start + 7])
    return tree


def split(entries):
    return max(1 << power for power in range(7) if 1 << power < len(entries))


@cache
def root(entries):
    if len(entries) == 1:
        return sha256(b"\0" + entries[0]).digest()
    return sha256(
        b"\1" + root(entries[: split(entries)]) + root(entries[split(entries) :])
    ).digest()


def path(m, entries):
    if len(entries) == 1:
        return []
    left, right = entries[: (k := split(entries))], entries[k:]
    return [*path(m, left), root(right)] if m < k else [*path(m - k, right), root(left)]


def subproof(m, entries, is_known):
    if m == len(entries):
        return [] if is_known else [root(entries)]
    left, right = entries[: (k := split(entries))], entries[k:]
    if m <= k:
        return [*subproof(m, left, is_known), root(right)]
    return [*subproof(m - k, right, False), root(left)]


def forged(proof):
    yield [*proof, bytes(32)]
    for place in range(len(proof)):
        yield [*proof[:place], bytes(32), *proof[place + 1 :]]
        yield proof[:place]


def test_the_reference_vectors():
    tree = tree_of([*map(bytes.fromhex, LEAVES)])
    assert [tree.root(size).hex() for size in range(9)] == ROOTS


def test_the_example_of_section_2_1_3():
    tree = tree_of(ENTRIES[:7])
    spans = {"b": (1, 2), "c": (2, 3), "d": (3, 4), "f": (5, 6), "g": (0, 2), "h": (2, 4), "i": (4, 6), "j": (6, 7), "k": (0, 4), "l": (4, 7)}  # fmt: skip
    names = {root(ENTRIES[start:end]): name for name, (start, end) in spans.items()}
    proofs = [tree.prove_inclusion(leaf, 7) for leaf in (0, 3, 4, 6)]
    proofs += [tree.prove_consistency(size, 7) for size in (3, 4, 6)]
    assert " ".join("".join(names[x] for x in one) for one in proofs) == "bhl cgl fjk ik cdgl l ijk"


@pytest.mark.long(3, core=True)
def test_all_proofs_up_to_64_entries_match_a_naive_tree_and_pymerkle():
    other = pymerkle.InmemoryTree()
    for size, entry in enumerate(ENTRIES, 1):
        other.append_entry(entry)
        tree, head = tree_of(ENTRIES[: size + size % 3]), (size, other.get_root(size))
        assert tree.root(size) == root(ENTRIES[:size]) == head[1]
        for leaf in range(size):
            proof, hashed = tree.prove_inclusion(leaf, size), leaf_hash(ENTRIES[leaf])
            assert (
                proof
                == path(leaf, ENTRIES[:size])
                == other.prove_inclusion(leaf + 1, size).path[1:]
            )
            assert is_included(hashed, leaf, proof, head)
            assert not is_included(hashed, leaf + 1, proof, head)
            assert not any(is_included(hashed, leaf, wrong, head) for wrong in forged(proof))
            proof, earlier = (
                tree.prove_consistency(leaf + 1, size),
                (leaf + 1, other.get_root(leaf + 1)),
            )
            assert proof == subproof(leaf + 1, ENTRIES[:size], True)
            assert is_consistent(earlier, head, proof)
            # pymerkle's proof has another form, so it must lead to the same two roots.
            roots = tree.root(leaf + 1), tree.root(size)
            pymerkle.verify_consistency(*roots, other.prove_consistency(leaf + 1, size))
            assert not is_consistent((leaf + 1, bytes(32)), head, proof)
            assert not any(is_consistent(earlier, head, wrong) for wrong in forged(proof))


def written(directory, value=b"one"):
    directory.mkdir()
    with closing(LedgerEngine(directory)) as ledger:
        ledger.batch([(b"a", value), (b"b", b"two")], 5)
        ledger.batch([(b"a", None), (b"c", b"")], 9)
    return directory / "entries"


def test_entries_are_linked_and_a_delete_is_a_tombstone(tmp_path):
    entries = [entry for entry, _, _ in read_entries(written(tmp_path / "0"))]
    assert [(x.id, x.key, x.data, x.timestamp) for x in entries[1:]] == [(1, b"b", b"two", 5), (2, b"a", None, 9), (3, b"c", b"", 9)]  # fmt: skip
    assert [x.link for x in entries] == [bytes(32), *(x.hash for x in entries[:-1])]


def test_any_changed_byte_is_found_and_its_entry_is_named(tmp_path):
    file = written(tmp_path / "0")
    content, ends = file.read_bytes(), [*accumulate(8 + size for _, size, _ in read_entries(file))]
    with file.open("r+b", buffering=0) as changing:
        for at, byte in enumerate(content):
            changing.seek(0)
            changing.write(content[:at] + bytes([byte ^ 1 << at % 8]))
            with pytest.raises(EngineError, match=f"entry {sum(end <= at for end in ends)},"):
                CheckedLedger(file.parent)


def test_the_signed_head_shows_a_cut_and_a_ledger_that_was_written_anew(tmp_path):
    file = written(tmp_path / "0")
    file.write_bytes(file.read_bytes()[:-1])
    with pytest.raises(EngineError, match="entries 2 to 3 are missing"):
        CheckedLedger(file.parent)
    written(tmp_path / "1", b"forged").replace(file)
    with pytest.raises(EngineError, match="not the entries that"):
        CheckedLedger(file.parent)
    (tmp_path / "1" / "head.json").replace(file.with_name("head.json"))
    with pytest.raises(EngineError, match="not signed with this node's key"):
        CheckedLedger(file.parent)


def test_a_reader_checks_a_proof_without_the_ledger(tmp_path):
    with closing(LedgerEngine(written(tmp_path / "0").parent)) as ledger:
        earlier = ledger.prove().head
        ledger.batch((b"%d" % number, b"value") for number in range(1_000))
        proof = ledger.prove(b"300", earlier.size)
    assert proof.entry is not None
    assert (proof.flaw(earlier), len(proof.inclusion)) == ("", 10)
    assert "signature" in replace(proof, head=replace(proof.head, size=7)).flaw()
    assert "entry 304" in replace(proof, entry=replace(proof.entry, data=b"other")).flaw()
    assert "does not begin" in proof.flaw(replace(earlier, root=bytes(32)))


def test_a_read_finds_a_change_that_was_made_while_the_ledger_was_open(tmp_path):
    file = written(tmp_path / "0")
    with closing(LedgerEngine(file.parent)) as ledger:
        file.write_bytes(file.read_bytes().replace(b"two", b"six"))
        with pytest.raises(EngineError, match="does not match its hash"):
            ledger.get(b"b")


def test_the_signing_key_gets_its_name_only_after_it_is_durable(tmp_path, monkeypatch):
    """Otherwise a power cut can leave a key of zeros, with which anybody can sign."""
    power_cut = Mock(side_effect=OSError("power cut"))
    (directory := tmp_path / "0").mkdir()
    with monkeypatch.context() as patch:
        patch.setattr("node.identity.sync", power_cut)
        patch.setattr("os.fsync", power_cut)
        with pytest.raises(OSError, match="power cut"):
            LedgerEngine(directory)
    assert not (tmp_path / "0.key").exists()
    LedgerEngine(directory).close()
    assert (tmp_path / "0.key").stat().st_mode & 0o777 == 0o600
    CheckedLedger(directory)
