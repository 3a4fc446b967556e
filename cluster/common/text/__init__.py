"""Users' text: how it is read, measured, explained and made safe to show."""
