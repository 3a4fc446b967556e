"""Knobs: the settings that can change while a cluster runs. `cluster.knobs.table` declares them."""
