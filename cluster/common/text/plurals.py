"""Makes a noun agree with its number."""


def counted(number: int, noun: str, plural: str = "") -> str:
    """Return "1 node" or "1,200 nodes". Pass `plural` if it is not the noun with an s."""
    return f"{number:,} {noun if number == 1 else plural or noun + 's'}"
