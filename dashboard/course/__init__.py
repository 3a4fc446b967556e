"""The course: lessons as data, the experiments that they run, and their player (docs/how-to/lessons.md)."""
