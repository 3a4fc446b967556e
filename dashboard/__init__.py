"""Pixels: cluster frames turned into rows, widgets and a terminal application."""

from wal.common.redirect import keep_old_names

keep_old_names(__name__)
