"""Turns frames into rows of plain text with style names. Pure; imports no Textual.

`view` and `history` are the input, and `text` defines the rows. `screen` puts one of the `pages` into the
`chrome`. What several pages draw is in `parts`.
"""
