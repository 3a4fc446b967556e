"""Drops from an array what none of its rows uses.

A slice or a filter of views and dictionaries keeps the text of all other rows, and Arrow's IPC format sends it.
"""

from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

_PLAIN: Final = {pa.string_view(): pa.large_string(), pa.binary_view(): pa.large_binary()}
_VIEW_WORDS: Final = 4
"""A view is four numbers of 32 bits, and the first is the length of its text."""


def compacted(array: pa.Array) -> pa.Array:
    """Return an equal array of the same type."""
    kind = array.type
    if not _can_share(kind):
        return array
    if not len(array):
        return pa.nulls(0, kind)
    if kind in _PLAIN:
        return _compacted_views(array)
    if pa.types.is_dictionary(kind):
        used = pc.unique(array.indices).drop_null().sort()
        indices = pc.index_in(array.indices, used).cast(kind.index_type)
        values = array.dictionary.cast(_PLAIN.get(kind.value_type, kind.value_type))
        values = compacted(values.take(used)).cast(kind.value_type)
        return pa.DictionaryArray.from_arrays(indices, values, ordered=kind.ordered)
    if pa.types.is_struct(kind):
        children = [compacted(array.field(n)) for n in range(kind.num_fields)]
        return pa.StructArray.from_arrays(children, fields=list(kind), mask=array.is_null())
    return _compacted_lists(array)


def _can_share(kind: pa.DataType) -> bool:
    children = (kind.field(n).type for n in range(kind.num_fields))
    return kind in _PLAIN or pa.types.is_dictionary(kind) or any(map(_can_share, children))


def _compacted_views(array: pa.Array) -> pa.Array:
    """Rows that share one text stay as they are, because a copy for each would be larger."""
    _, views, *texts = array.buffers()
    count, offset = _VIEW_WORDS * len(array), _VIEW_WORDS * array.offset
    lengths = pa.Array.from_buffers(pa.int32(), count, [None, views], offset=offset)[::_VIEW_WORDS]
    if pc.sum(lengths.filter(array.is_valid()), min_count=0).as_py() >= sum(x.size for x in texts):
        return array
    return array.cast(_PLAIN[array.type]).cast(array.type)


def _compacted_lists(array: pa.Array) -> pa.Array:
    kind, buffers = array.type, [array.is_valid().buffers()[1]]
    if pa.types.is_fixed_size_list(kind):
        start, stop = array.offset * kind.list_size, (array.offset + len(array)) * kind.list_size
    elif isinstance(array, pa.ListArray | pa.LargeListArray):  # a map is a list too
        start, stop = array.offsets[0].as_py(), array.offsets[-1].as_py()
        buffers.append(pc.subtract(array.offsets, array.offsets[0]).buffers()[1])
    else:
        return array
    return pa.Array.from_buffers(
        kind, len(array), buffers, children=[compacted(array.values[start:stop])]
    )
