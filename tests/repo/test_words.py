"""The help of the commands needs no knowledge of the design pages or of old releases."""

import re

from vsync.cluster.install.commands import all_commands


def test_the_help_has_no_rule_number_and_no_old_release():
    commands = all_commands().values()
    texts = [text for command in commands for text in (command.text, *(each.text for each in command.options))]
    assert len(texts) > 100
    assert [text for text in texts if re.search(r"\b[A-Z]\d\d?\b|(?i:\b(release|version)\s+\d+\.\d)", text)] == []
