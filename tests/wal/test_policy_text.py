"""How a person names a policy, and how the docs do."""

from dataclasses import fields

import pytest

from tests.support.paths import ROOT
from wal import SyncPolicy
from wal.policy import _CHOICES, PRESETS, TUNING, policy_of_text


def test_the_presets_are_those_of_the_tuning_guide() -> None:
    """The workshop's tuning guide: write buffer, batch size, longest wait, pre-allocation."""
    guide = {
        "balanced": (64, 100, 10, 16),
        "low_latency": (16, 10, 1, 4),
        "high_throughput": (256, 1000, 100, 64),
    }
    for name, (buffer_kib, records, wait_ms, step_mib) in guide.items():
        chosen = policy_of_text(name)
        assert chosen.gather_bytes == buffer_kib << 10
        assert chosen.gather_records == records
        assert chosen.gather_us == wait_ms * 1000
        assert chosen.fill_step_bytes == step_mib << 20
    assert set(guide) == set(TUNING)


def test_every_named_policy_can_be_used() -> None:
    for name in PRESETS:
        policy_of_text(name)
    assert policy_of_text("") == policy_of_text("natural") == SyncPolicy()


def test_later_words_win_over_earlier_ones() -> None:
    chosen = policy_of_text("low_latency, gather_us=500 ,io = direct")
    assert (chosen.gather_us, chosen.gather_records, chosen.io) == (500, 10, "direct")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("fast", "unknown log policy 'fast'; use one of natural, naive, "),
        ("speed=9", "no field 'speed'; it has segment_bytes, "),
        ("gather_us=soon", "gather_us: 'soon' is not a valid time"),
        ("io=mmap", r"io: 'mmap' is not one of cached, direct"),
        ("gather_bytes=10", "needs gather_us"),
        ("naive,gather_us=5", "does not group writes"),
        ("driver=inline,gather_us=5", "gather_us must be 0"),
        ("gather_us=99999999", "between 0 and"),
        ("buffered,sync=o_dsync", "does not sync its writes"),
    ],
)
def test_a_policy_that_makes_no_sense_says_why(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        policy_of_text(text)


def test_the_docs_name_every_field_every_policy_and_the_tuning_guides_numbers() -> None:
    text = (ROOT / "docs" / "explanation" / "wal.md").read_text()
    for field in fields(SyncPolicy):
        assert f"`{field.name}`" in text, field.name
    for value in {value for choices in _CHOICES.values() for value in choices} | set(PRESETS):
        assert f"`{value}`" in text, value
    numbers = {
        "gather_bytes": lambda value: f"{value >> 10} KiB",
        "gather_records": lambda value: f"{value:,}",
        "gather_us": lambda value: f"{value // 1000} ms",
        "fill_step_bytes": lambda value: f"{value >> 20} MiB",
    }
    for name, shown in numbers.items():
        row = " | ".join(shown(preset[name]) for preset in TUNING.values())
        assert f"| `{name}` | {row} |" in text, row
