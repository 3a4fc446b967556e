"""Turns evidence into findings, and finds their causes. It needs no cluster."""
