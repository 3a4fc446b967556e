"""Turns a `TestRequest` into a `Plan`. It starts nothing."""
