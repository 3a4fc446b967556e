"""A workload in a user's own Python file. docs/reference/own-workloads.md has its rules.

* `interface`: the values that the file's functions get
* `file`: runs the file, and turns each of its mistakes into an error with a line
* `sending`: the `Workload` that sends what `requests` and `final` yield
* `judging`: calls `judge`, and gives `Model` to the search for a linearization, through `model`
"""
