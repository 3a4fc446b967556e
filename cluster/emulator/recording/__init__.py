"""Recordings of a cluster: the file format, its writer and readers, and films."""
