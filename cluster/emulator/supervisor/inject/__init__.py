"""Injects faults, collects their proofs, and ends them."""
