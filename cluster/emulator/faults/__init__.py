"""Faults and other actions on a cluster. Each is declared once, as a row of the table in `actions`.

`options` declares their options, `fault` is a fault while it lasts, and `verbs` makes them Python methods.
"""
