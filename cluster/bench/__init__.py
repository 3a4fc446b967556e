"""Benchmarks. Each result includes its command, its machine, and what it was compared with.

Each bench is a module or a package. It returns a `report.BenchReport`, and presents it as `page.Section`s.
`children` starts the processes that benches measure.
"""
