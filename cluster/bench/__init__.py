"""Benchmarks. Each result includes its command, its machine, and what it was compared with.

Each bench is a `harness.Bench`, and presents its report as `page.Section`s. `clusters` and `children` start the
processes that benches measure.
"""
