"""Benches of the distributed log, beside the claims of the DLog document."""
