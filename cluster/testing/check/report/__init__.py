"""Shows why a history fails. `raftdeck check --html` and the report of a run both use it.

* `setting`: the times of a history, and the faults around it
* `explanations`: for each kind of anomaly, which operations show it, when, where, and near which fault
* `meanings`: what the name of an anomaly means
* `timeline` and `cycle`: the drawings
* `page`: the page of `check --html`

A page has a bounded size: a few examples of each anomaly, and a fixed number of columns in each track.
"""
