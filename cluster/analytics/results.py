"""The columns of a query's result."""

from __future__ import annotations

from typing import Final

import datafusion
import pyarrow as pa

_TEXTS: Final = (pa.string(), pa.large_string(), pa.string_view())


def coerced_schema(
    context: datafusion.SessionContext, frame: datafusion.DataFrame, declared: pa.Schema
) -> pa.Schema:
    """Return the `declared` columns, with the types that the rows of `frame` will have.

    A frame's own schema precedes coercion: it gives a CASE or a UNION the type of its first branch.
    """
    actual = context.create_dataframe_from_logical_plan(frame.optimized_logical_plan()).schema()
    fields = (
        (x if x.type in _TEXTS and y.type in _TEXTS else x.with_type(y.type)).with_nullable(
            x.nullable or y.nullable
        )
        for x, y in zip(declared, actual, strict=True)
    )
    return pa.schema(fields, declared.metadata)
