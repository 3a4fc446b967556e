"""The full-text index of a segment is durable before the segment is listed."""

import pyarrow as pa
import pytest

from cluster.services.sql import segments
from cluster.services.sql.catalog import Table


@pytest.mark.long(1)
def test_the_directory_of_an_index_is_synced_after_its_last_rename(tmp_path, monkeypatch):
    """Tantivy syncs it only before it renames `meta.json`. With the older file, a search finds nothing."""
    synced = {}

    def note(directory):
        synced[directory] = {x.name: x.stat().st_ino for x in directory.iterdir()}

    monkeypatch.setattr(segments, "sync_path", note)
    rows = pa.table({"offset": [0], "time": [0], "appended": [0], "key": ["k"], "value": ["pizza"]})
    table, place = Table("log", search=True), segments.FileName(1, 0, 0, 1)
    index = segments.index_path(
        tmp_path / segments.write_segment(tmp_path, rows, table, place).file
    )
    assert synced[index]["meta.json"] == (index / "meta.json").stat().st_ino
