"""Generates docs/reference/python/ from the docstrings. `python -m scripts.reference` writes the pages.

`interface` reads the exports with griffe, `topics` has the introduction of each page, and `pages` writes Markdown.
"""
