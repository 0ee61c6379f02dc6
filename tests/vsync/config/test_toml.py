"""Only the dots of a key count towards the depth of a configuration."""

from __future__ import annotations

import tomllib

import pytest

from vsync.config.toml import parse_toml

DOTS = "1." * 32 + "ip6.arpa"
TEXTS = [
    f"# {DOTS}",
    f"a = 1  # it's {DOTS}",
    f'a = "{DOTS}"',
    f'a = "\\" {DOTS}"',
    f"a = '{DOTS}'",
    "a = '\\'",
    'a = "#"',
    f'a = """\n"" {DOTS}\\\n""""',
    f"a = '''\n'' {DOTS}\n''''",
    f'"{DOTS}" = 1',
]


@pytest.mark.parametrize("text", TEXTS)
def test_dots_in_comments_and_strings_do_not_count(text: str) -> None:
    assert parse_toml(text) == tomllib.loads(text)


@pytest.mark.parametrize("key", [DOTS, '"#".' * 40 + "b"])
@pytest.mark.parametrize("text", TEXTS)
def test_a_deep_key_behind_them_is_refused_before_it_is_parsed(text: str, key: str) -> None:
    """The key has no value, so the parser would give another reason."""
    with pytest.raises(ValueError, match="more than 32 deep"):
        parse_toml(f"{text}\n{key}")


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("line", "named"),
    [
        ('key =\u00a0"secret"', "U+00A0 NO-BREAK SPACE"),
        ('\u200bkey = "secret"', "U+200B ZERO WIDTH SPACE"),
        ('key = "secret"\x00', "U+0000"),
        ('key = "secret" 3', None),
        ("secret =", None),
    ],
)
def test_a_syntax_error_names_an_invisible_character_but_quotes_nothing(line, named, line_end):
    with pytest.raises(ValueError, match="line 2") as caught:
        parse_toml(f"[cluster]{line_end}{line}{line_end}")
    assert "secret" not in str(caught.value)
    assert named in str(caught.value) if named else "U+" not in str(caught.value)
