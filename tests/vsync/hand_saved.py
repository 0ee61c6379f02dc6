"""The forms in which editors, mail programs and Windows save a text."""

import textwrap

FORMS = {
    "BOM": lambda text: text.encode("utf-8-sig"),
    "umlaut": lambda text: f"# Schlüssel für Jörg\n{text}".encode(),
    "indented": lambda text: textwrap.indent(text, "    ").encode(),
    "tabs": lambda text: textwrap.indent(text, "\t").encode(),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "blanks at the ends": lambda text: text.replace("\n", " \t\n").encode(),
    "no-break spaces": lambda text: textwrap.indent(text, "\xa0\xa0").encode(),
    "empty lines": lambda text: text.replace("\n", "\n\n").encode(),
    "no last line end": lambda text: text.rstrip().encode(),
}
OTHER_ENCODINGS = {
    "Latin-1": lambda text: f"# Schlüssel für Jörg …\n{text}".encode("cp1252"),
    "UTF-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16 BE": lambda text: f"\ufeff{text}".encode("utf-16-be"),
    "UTF-16 without BOM": lambda text: text.encode("utf-16-le"),
}


def save_again(path, form):
    path.write_bytes((FORMS | OTHER_ENCODINGS)[form](path.read_text()))
