"""Faults and other actions on a cluster. Each is declared once, as a row in `table`.

`options` declares their options, `fault` is a fault while it lasts, and `verbs` makes them Python methods.
"""
