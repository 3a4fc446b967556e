"""Benchmarks. Each result includes its command, its machine, and what it was compared with.

Each bench is a `harness.Bench`, and presents its report as `page.Section`s. `clusters` and `children` start the
processes that benches measure.

Subclass `Bench` of `cluster/bench/harness.py`: its fields are its settings, and `measure` returns rows and ratios,
usually from `by_turns`, `repeated` and `with_rounds`. Declare its command in `dashboard/cli/measure/bench.py`. The harness adds the scratch directory,
the check for free space, the document and the exit code.
Add a section to `scripts/performance.toml` to publish its figures, and a row to `cluster/bench/claims/documents/` if it tests
a claim.
"""
