"""The files that the how-to on a user's workload shows, by their names."""

from tests.repo.pages import Block, steps_of
from tests.support.paths import ROOT

_STEPS = steps_of((ROOT / "docs/how-to/own-workload.md").read_text(encoding="utf-8"))
MANUAL = {step.file: step.text for step in _STEPS if isinstance(step, Block)}
