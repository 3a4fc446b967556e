"""Answers a transaction that only reads, without the log: all its ranges are read at one revision."""

import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from cluster.client.paging import SELECTED_BYTES_MAX
from cluster.client.types import LOCAL, ReadMode
from cluster.services.etcd.member import Member
from node.kv.model import ReadSummary, RefusedError, Select, StoreResult, Txn, Why, check_step

ATTEMPTS: Final = 3
"""A compaction can overtake the reads. After so many attempts, the transaction goes through the log."""


async def read_txn(member: Member, txn: Txn, mode: ReadMode) -> StoreResult:
    """Return the result of a transaction whose steps are all `Select`. Raises what `Member` raises."""
    check_step(txn)
    for _ in range(ATTEMPTS):
        revision = (await member.read(ReadSummary(), mode)).revision
        try:
            return await _read_at(member, txn, revision)
        except RefusedError as error:
            if error.why is not Why.COMPACTED or error.oldest <= revision:
                raise
    return await member.write(txn)


async def _read_at(member: Member, txn: Txn, revision: int) -> StoreResult:
    ranges = [Select(one.key, one.end, keys_only=one.field != "value") for one in txn.compares]
    succeeded = all(
        all(map(compare.holds_for, found.items)) if found.items else compare.holds_for(None)
        for compare, found in zip(
            txn.compares, await _select(member, ranges, revision), strict=True
        )
    )
    steps = [one for one in (txn.then if succeeded else txn.otherwise) if isinstance(one, Select)]
    if any(step.revision > revision for step in steps):
        raise RefusedError(Why.FUTURE)
    return StoreResult(
        revision, succeeded=succeeded, results=await _select(member, steps, revision)
    )


async def _select(member: Member, steps: Sequence[Select], revision: int) -> list[StoreResult]:
    """Read single keys all at once, but ranges one by one, because each of them can be large."""

    async def read(step: Select) -> StoreResult:
        pinned = step if step.revision > 0 else replace(step, revision=revision)
        return replace(await member.read(pinned, LOCAL), revision=revision)

    if not any(step.end for step in steps):
        return await asyncio.gather(*map(read, steps))
    results, size = [], 0
    for step in steps:
        results.append(await read(step))
        size += sum(len(item.key) + len(item.value) for item in results[-1].items)
        if size > SELECTED_BYTES_MAX:
            raise RefusedError(Why.RESULT_TOO_LARGE)
    return results
