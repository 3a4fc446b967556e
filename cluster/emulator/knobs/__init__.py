"""Knobs: the settings that can change while a cluster runs. `cluster.emulator.knobs.table` declares them."""
