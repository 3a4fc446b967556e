"""Runs and judges many seeds: the corpus, parallel workers and shrinking."""
