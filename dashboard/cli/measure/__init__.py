"""The commands for benchmarks and claims."""
