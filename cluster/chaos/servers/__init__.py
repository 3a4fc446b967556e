"""Tests of real servers: which scenarios fit them, and what can be checked from outside."""
