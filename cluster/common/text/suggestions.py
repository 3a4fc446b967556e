"""Finds the choice that a word names, and has the words with which an error offers the valid choices, and the nearest one."""

from collections.abc import Iterable


def as_choice(word: str, valid: Iterable[str]) -> str:
    """Return the choice that a word names in any case; the word itself if there is none."""
    same = [choice for choice in valid if choice.lower() == word.lower()]
    return same[0] if same and word not in same else word


def nearest(word: str, valid: Iterable[str]) -> str | None:
    """Return the choice that is spelt most like a word; None if none is close."""
    import difflib

    by_lower_case = {choice.lower(): choice for choice in valid}
    near = difflib.get_close_matches(word[:64].lower(), list(by_lower_case), 1)
    return by_lower_case[near[0]] if near else None


def did_you_mean(word: str, valid: Iterable[str]) -> str:
    """Return " (did you mean 'x'?)", or "" if no choice is close."""
    near = nearest(word, valid)
    return f" (did you mean {near!r}?)" if near else ""


def choices(word: str, valid: Iterable[str]) -> str:
    """Return the end of a message about a wrong word: the nearest choice, and then all of them."""
    listed = list(valid)
    return f"{did_you_mean(word, listed)}; choose from: {', '.join(listed)}"
