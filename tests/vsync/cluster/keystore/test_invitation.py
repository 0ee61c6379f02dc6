"""An invitation survives being copied, and a slip in copying is noticed."""

from __future__ import annotations

import base64
import textwrap
from dataclasses import replace
from string import ascii_lowercase, digits

import pytest

from tests.vsync.key_stores import KEY
from vsync.cluster.keystore.invitation import MAX_ADDRESSES, Invitation
from vsync.cluster.management.certificates import invitation_secret, member_secret, pin_of
from vsync.errors import ConfigError

ONE = Invitation(b"1234", invitation_secret(KEY, b"1234"), pin_of(KEY), ("10.0.0.1:7410", "[fd00::2]:7410"))
WORD = ONE.text()
NONE = "this is not an invitation (invitations begin with vsync1); run vsync invite on a member to get one"
DAMAGED = "the invitation is altered or incomplete; copy all of it again, without other text"


def refusal(text: str) -> str:
    with pytest.raises(ConfigError) as refused:
        Invitation.parse(text)
    return str(refused.value)


@pytest.mark.parametrize("length", range(1, 6))
def test_round_trip_with_each_length_of_the_last_letters(length: int) -> None:
    invitation = replace(ONE, addresses=("h" * length + ":1",))
    assert invitation.text().isalnum()
    assert Invitation.parse(invitation.text()) == invitation


@pytest.mark.parametrize(
    "form",
    ["'{}'", '"{}"', "“{}”", "`{}`", " {}\r\n", "sudo vsync join {} --dir /srv/vsync1data", "Use {}. Thanks!"],
)
def test_it_is_found_in_quotes_and_in_its_line(form: str) -> None:
    assert Invitation.parse(form.format(WORD)) == ONE


def test_upper_case() -> None:
    assert Invitation.parse(WORD.upper()) == ONE


@pytest.mark.parametrize("between", ["\n", "\r\n", " \n    "])
def test_wrapped(between: str) -> None:
    assert Invitation.parse(between.join(textwrap.wrap(WORD, 40))) == ONE


@pytest.mark.parametrize("text", [f"{WORD}\nThanks", "\n> ".join(textwrap.wrap(WORD, 40))], ids=["word", "quoted"])
def test_other_text_among_its_letters_is_refused(text: str) -> None:
    assert refusal(text) == DAMAGED


def test_wrapped_at_any_place_behind_its_first_ten_letters() -> None:
    assert {Invitation.parse(f"{WORD[:at]}\n{WORD[at:]}") for at in range(10, len(WORD))} == {ONE}


@pytest.mark.parametrize("letters", ["a7-", pytest.param(ascii_lowercase + digits, marks=pytest.mark.long)])
def test_each_altered_letter_gets_a_sentence_that_quotes_nothing(letters: str) -> None:
    altered = {WORD[:at] + new + WORD[at + 1 :] for at in range(len(WORD)) for new in letters} - {WORD}
    assert {refusal(each) for each in altered} == {NONE, DAMAGED}


def test_the_unused_bits_of_the_last_letter_count() -> None:
    for length in range(1, 6):
        word = replace(ONE, addresses=("h" * length + ":1",)).text()
        others = {word[:-1] + new for new in "abcdefghijklmnopqrstuvwxyz234567"} - {word}
        assert {refusal(each) for each in others} == {DAMAGED}


def test_a_missing_letter_and_a_missing_end() -> None:
    short = [text for at in range(len(WORD)) for text in (WORD[:at], WORD[:at] + WORD[at + 1 :])]
    assert {refusal(each) for each in short} == {NONE, DAMAGED}


def test_two_are_not_guessed_between() -> None:
    assert "several invitations" in refusal(f"{WORD}\n{replace(ONE, number=b'5678').text()}")


@pytest.mark.parametrize("addresses", [(), ("no port",), ("a:1", "a:0")])
def test_a_right_checksum_does_not_excuse_the_addresses(addresses: tuple[str, ...]) -> None:
    assert refusal(replace(ONE, addresses=addresses).text()) == DAMAGED


def test_it_names_only_the_first_members() -> None:
    addresses = [f"h{node}:1" for node in range(9)]
    assert Invitation.to(addresses, b"", b"", b"").addresses == tuple(addresses[:MAX_ADDRESSES])


def test_it_has_no_part_of_the_cluster_key_or_of_what_members_show() -> None:
    letters = WORD.removeprefix("vsync1").upper()
    data = base64.b32decode(letters + "=" * (-len(letters) % 8))
    assert ONE.secret in data
    for secret in KEY._secret, member_secret(KEY), invitation_secret(KEY, b"5678"):
        assert not any(secret[at : at + 4] in data for at in range(len(secret) - 3))


def test_repr_shows_no_secret() -> None:
    assert repr(ONE) == repr(replace(ONE, secret=b"another"))
