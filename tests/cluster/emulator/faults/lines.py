"""Input for a load that does not end."""

from pathlib import Path

from cluster.emulator.load.workload import Workload, read_input


def endless_lines(tmp_path: Path) -> Workload:
    """A text of 2,000 lines; `rounds` repeats it under new keys."""
    path = tmp_path / "lines.txt"
    path.write_text("".join(f"line {n} of the input, {n * n:09d}\n" for n in range(2000)))
    return read_input(path)
