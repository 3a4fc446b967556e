"""Times, sizes and counts as people write them."""

import pytest

from wal.common.quantities import note_thousands, read_quantity, read_whole, unit_in_name
from wal.policy import policy_of_text


@pytest.mark.parametrize(
    ("text", "unit", "value"),
    [
        ("2", "s", 2), ("2", "ms", 2), ("2s", "ms", 2_000), (" 5 s ", "s", 5), ("0.29s", "ms", 290),
        ("1m 30s", "s", 90), ("2 Hours", "s", 7_200), ("7d", "s", 604_800), ("2ms", "us", 2_000),
        ("10MB", "bytes", 10**7), ("10 MiB", "bytes", 10 << 20), ("1.5kb", "bytes", 1_500),
        ("10k", "bytes", 10_000), ("2GiB", "MiB", 2_048), ("1MiB", "KiB", 1_024),
        ("1MB/s", "bytes/s", 10**6), ("2GB/s", "MB/s", 2_000),
        ("10k", "count", 10_000), ("2.5M", "count", 2_500_000), ("1k/s", "count/s", 1_000),
        ("50%", "%", 50),
    ],
)  # fmt: skip
def test_a_quantity_is_read_exactly_in_the_wanted_unit(text, unit, value):
    assert read_whole(text, unit) == value


@pytest.mark.parametrize(
    ("text", "unit"),
    [
        ("6M", "s"), ("1h 6M", "s"),
        ("", "s"), ("s", "s"), ("-1s", "s"), ("nan", "s"), ("2MB", "s"), ("1m 30", "s"), ("1 2", "s"),
        ("1,5s", "s"), ("1.2.3", "s"), ("2s", "bytes"), ("10Mb", "bytes"), ("1k 1k", "bytes"),
        ("1MB/s", "bytes"), ("10m", "count"), ("10MB", "count"), ("9" * 5_000, "count"),
    ],
    ids=lambda value: value[:10],
)  # fmt: skip
def test_a_text_of_another_kind_or_with_two_readings_is_refused(text, unit):
    with pytest.raises(ValueError, match="write it as"):
        read_quantity(text, unit)


def test_a_fraction_is_not_rounded_to_a_whole_number():
    with pytest.raises(ValueError, match="'1500ms' is not an integer number of seconds"):
        read_whole("1500ms", "s")


def test_a_name_states_its_unit():
    names = ("election_ms_min", "--retain-s", "memory_mb_max", "--disk-mb-per-s", "keys")
    assert [unit_in_name(name) for name in names] == ["ms", "s", "MB", "MB/s", "count"]


def test_a_log_policy_takes_units():
    assert policy_of_text("segment_bytes=8 MiB").segment_bytes == 8 << 20


@pytest.mark.parametrize(
    ("read", "text", "unit", "value", "note"),
    [
        (read_whole, "1.000", "count", 1, "1; if you mean 1000,"),
        (read_whole, "16.000 B", "bytes", 16, "16 B; if you mean 16000 B,"),
        (read_whole, "10.000", "ms", 10, "10; if you mean 10000,"),
        (read_quantity, "2.500/s", "count/s", 2.5, "2.5/s; if you mean 2500/s,"),
        (read_quantity, "1.125", "count/s", 1.125, "1.125; if you mean 1125,"),
    ],
)
def test_a_point_that_may_separate_thousands_is_read_with_one_note(
    read, text, unit, value, note, *, caplog
):
    note_thousands.cache_clear()
    assert read(text, unit) == read(text, unit) == value
    assert caplog.text.count(f"{text!r} is read as {note}") == 1


def test_a_point_that_cannot_separate_thousands_gets_no_note(caplog):
    assert [read_whole(text, "bytes") for text in ("1.0", "1.0000", "1.024kB")] == [1, 1, 1024]
    assert (read_quantity("0.125", "count/s"), read_quantity("1.250", "s")) == (0.125, 1.25)
    assert not caplog.text
