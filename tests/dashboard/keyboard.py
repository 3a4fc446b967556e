"""Presses keys on a controller without Textual. `test_dialogs.py` tests the real dialogs."""

from weakref import WeakKeyDictionary

from dashboard.screen import palette
from dashboard.screen.dialogs import Menu, Prompt, Question

NAMES = {":": "colon", "?": "question_mark", " ": "space", "/": "slash"}
_typed = WeakKeyDictionary()


def press(controller, *keys):
    for key in keys:
        dialog = controller.dialog
        if dialog is None:
            controller.press(NAMES.get(key, key))
        elif isinstance(dialog, Menu):
            controller.faults.choose(key)
        elif isinstance(dialog, Question):
            controller.answer(key)
        else:
            _type(controller, dialog, key)


def _type(controller, dialog, key):
    text = _typed.pop(controller, getattr(dialog, "text", "") if key == "enter" else "")
    if key == "escape":
        controller.dialog = None
    elif key != "enter":
        edits = {"backspace": text[:-1], "ctrl+u": ""}
        _typed[controller] = text + key if len(key) == 1 else edits[key]
    elif isinstance(dialog, Prompt):
        controller.answer(text)
    elif completed := palette.enter(controller, text):
        _typed[controller] = completed
