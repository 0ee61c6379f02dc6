"""The exception that a checker raises when a rule is broken."""

from __future__ import annotations


class Violation(AssertionError):
    """``rule`` is an id that ``docs/design/rules.md`` defines, ``text`` says what was seen."""

    def __init__(self, rule: str, text: str) -> None:
        super().__init__(rule, text)
        self.rule = rule
        self.text = text

    def __str__(self) -> str:
        return f"{self.rule}: {self.text}"
