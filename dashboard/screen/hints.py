"""What the dashboard says about a key that does not do what the user may expect."""

import unicodedata
from typing import Final

_CYRILLIC: Final = "йцукенгшщзхъфывапролджэячсмитьбюіїє"
_LATIN: Final = "qwertyuiop[]asdfghjkl;'zxcvbnm,.s]'"
_SHIFTED: Final = 'QWERTYUIOP{}ASDFGHJKL:"ZXCVBNM<>S}"'
_SAME_KEY: Final = dict(zip(_CYRILLIC + _CYRILLIC.upper(), _LATIN + _SHIFTED, strict=True))
"""For the letters of the Russian and Ukrainian layouts, what their keys type in the US layout."""


def layout_hint(typed: str) -> str:
    """Return a hint to switch the keyboard layout if the text has non-Latin letters; otherwise "".

    For Cyrillic, the hint also shows what the same keys type in the US layout.
    """
    if not any(_is_foreign(letter) for letter in typed):
        return ""
    latin = "".join(_SAME_KEY.get(letter, letter) for letter in typed)
    there = f", where it is {latin}" if latin.isascii() else ""
    return f"{typed}: switch the keyboard to a Latin layout{there}"


def _is_foreign(letter: str) -> bool:
    """Tell whether a character is a letter or an accent of a script other than Latin."""
    is_letter = unicodedata.category(letter)[0] in "LM"  # Unicode's letters and marks
    return is_letter and not letter.isascii() and "LATIN" not in unicodedata.name(letter, "")
