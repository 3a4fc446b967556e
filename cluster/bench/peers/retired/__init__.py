"""Deprecated ways to run other products, kept for programs that import them. The benches use recipes."""
