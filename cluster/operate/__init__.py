"""Operating clusters: backups, stored clusters, diagnosis and bundles for bug reports."""
