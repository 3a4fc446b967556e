"""Operating clusters: stored clusters, diagnosis, and bundles for bug reports."""
