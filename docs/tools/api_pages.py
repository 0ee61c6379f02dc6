"""The pages of the Python API, from signatures and docstrings. docs/tools/api.toml assigns names to pages."""

from __future__ import annotations

import builtins
import inspect
import posixpath
import re
import sys
import textwrap
import tomllib
from collections.abc import Iterator
from functools import cache
from typing import Any

from docs.tools.api import PUBLIC, is_constructed, members, own_bases
from docs.tools.signatures import attribute_type, signature
from docs.tools.text import ROOT, codes

_LAYOUT = tomllib.loads((ROOT / "docs/tools/api.toml").read_text(encoding="utf-8"))
PAGES = {f"api/{name}.md": page for name, page in _LAYOUT.items()}
_PAGE_OF = {name: file for file, page in PAGES.items() for names in page["sections"].values() for name in names}
_SECTION = re.compile(r"^(Args|Returns|Raises|Attributes|Example)::?\n((?: +.*\n?|\n)+)", re.MULTILINE)
_source = cache(inspect.getsource)


def blocks(page: str) -> Iterator[str]:
    """Yield the paragraphs of one of ``PAGES``."""
    yield f"# {PAGES[page]['title']}"
    yield PAGES[page]["introduction"]
    for title, names in PAGES[page]["sections"].items():
        yield f"## {title}"
        yield from (entry(name, page) for name in names)
    yield PAGES[page].get("closing", "")


def entry(name: str, page: str) -> str:
    """Return the description of a public name and of its members, with links that are relative to ``page``."""
    text = "\n\n".join(filter(None, _entry(name)))
    text = re.sub(r":(\w+):`~?(.+?)`", lambda role: _link(role[1], role[2], name, page), text)
    return re.sub(r"(?<!`)``(?!`)", "`", text)


def _entry(name: str) -> Iterator[str]:
    thing = PUBLIC[name]
    yield f"### `{name}`"
    if inspect.isfunction(thing):
        yield _code(signature(name, thing))
        yield from _docstring(inspect.getdoc(thing))
    elif not isinstance(thing, type):
        yield from _docstring(inspect.getdoc(type(thing)))
    else:
        constructor = inspect.getattr_static(thing, "__init__") if is_constructed(name) else None
        yield _code(signature(name, constructor, thing)) if constructor else ""
        yield from _docstring(thing.__doc__)
        yield from _docstring(constructor and constructor.__doc__)
        yield from _members(name)


def _members(name: str) -> Iterator[str]:
    """Describe the members of a class. Those of its blocking twin or its public base class are not repeated."""
    kind = PUBLIC[name]
    bases = [other for base in kind.__mro__[1:] for other, thing in PUBLIC.items() if thing is base]
    model = name.replace("Async", "") if "Async" in name else next(iter(bases), "")
    inherited = []
    if name.startswith("dlm.") and name.endswith("Dict"):  # it adds at most the guard to the class of vsync
        model = f"vsync.{'Async' * ('Async' in name)}ReplicatedDict"
        inherited = [key for key, each in _members_of(name).items() if each is _members_of(model).get(key)]
    attributes, known = _attributes(name), _attributes(model) if model else {}
    shared = [key for key in attributes if attributes[key] == known.get(key)]
    if own := [_item(f"`{key}`{rest}") for key, rest in attributes.items() if key not in shared]:
        yield "**Attributes**\n\n" + "\n".join(own)
    if shared:
        yield f"**Attributes as in** :class:`{model}`: {codes(shared)}."
    if methods := [key for key in inherited if key not in attributes]:
        yield f"**Methods as in** :class:`{model}`: {codes(methods)}."
    for key, member in _members_of(name).items():
        if member is not None and key not in attributes and key not in inherited:
            text = inspect.getdoc(getattr(kind, key))
            is_repeated = (
                model and key in _members_of(model) and text == inspect.getdoc(getattr(PUBLIC[model], key))
            )
            yield f"#### `{name}.{key}`"
            yield _code(signature(key, getattr(kind, key), kind))
            yield from _docstring(f"See :meth:`{model}.{key}`." if is_repeated else text)


@cache
def _members_of(name: str) -> dict[str, Any]:
    package, _, short = name.rpartition(".")
    return members(sys.modules[package], short)


@cache
def _attributes(name: str) -> dict[str, str]:
    """Return the type and the description of each attribute and property of a class."""
    kind, found = PUBLIC[name], {}
    for key, member in _members_of(name).items():
        if member is None or isinstance(member, property):
            text = (member and inspect.getdoc(member)) or _attribute_text(kind, key)
            text = text or _attribute_text(PUBLIC[name.replace("Async", "")], key)
            annotation = attribute_type(kind, key)
            found[key] = (f" (`{annotation}`)" if annotation else "") + ": " + "\n\n".join(_docstring(text))
    return found


def _attribute_text(kind: type, key: str) -> str:
    """Return what an ``Attributes:`` section says about an attribute, or else its ``#:`` comment."""
    for base in own_bases(kind):
        section = dict(_SECTION.findall(inspect.cleandoc(base.__doc__ or ""))).get("Attributes", "")
        if text := dict(_fields(section)).get(key):
            return text
    for base in own_bases(kind):
        assignment = rf"^((?: +#:.*\n)*) +(?:self\.)?{key}(?::| =).*?(#:.*)?$"
        for above, behind in re.findall(assignment, _source(base), re.MULTILINE):
            if above or behind:
                return "\n".join(re.findall(r"#: ?(.*)", behind or above))
    return ""


def _docstring(text: str | None) -> Iterator[str]:
    """Yield the paragraphs of a docstring in Google's style. Attributes are listed separately."""
    prose, *sections = _SECTION.split(inspect.cleandoc(text or ""))
    yield prose.strip()
    for title, body, after in zip(sections[::3], sections[1::3], sections[2::3], strict=True):
        if title == "Args":
            yield "**Parameters**\n\n" + "\n".join(_item(f"`{key}`: {rest}") for key, rest in _fields(body))
        elif title == "Raises":
            yield "**Raises**\n\n" + "\n".join(_item(f":exc:`{key}`: {rest}") for key, rest in _fields(body))
        elif title == "Returns":
            yield f"**Returns:** {textwrap.dedent(body).strip()}"
        elif title == "Example":
            yield f"**Example**\n\n{_code(textwrap.dedent(body).strip())}"
        if after.strip():
            yield after.strip()


def _fields(section: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the text of each entry of a section such as ``Args:``."""
    for field in filter(None, re.split(r"\n(?=\S)", textwrap.dedent(section).strip())):
        key, _, text = field.partition(":")
        yield key.partition(" (")[0], inspect.cleandoc(text)


def _item(text: str) -> str:
    return "- " + textwrap.indent(text, "  ").lstrip()


def _code(text: str) -> str:
    return f"```py\n{text}\n```"  # the tests would run a block that is marked "python"


def _link(role: str, target: str, owner: str, page: str) -> str:
    """Return a reference in a docstring of ``owner`` as a link. Raise an exception if its target is not public."""
    folder = posixpath.dirname(f"/docs/reference/{page}")
    if role == "doc":
        title = (ROOT / f"{target[1:]}.md").read_text(encoding="utf-8").partition("# ")[2].partition("\n")[0]
        return f"[{title}]({posixpath.relpath(target, folder)}.md)"
    if hasattr(builtins, target) or target.partition(".")[0] in sys.stdlib_module_names:
        return f"`{target}`"
    for name in (target, f"{owner}.{target}", f"{owner.rpartition('.')[0]}.{target}"):
        parent, _, key = name.rpartition(".")
        if name in PUBLIC or (isinstance(PUBLIC.get(parent), type) and key in _members_of(parent)):
            heading = parent if name not in PUBLIC and key in _attributes(parent) else name
            file = _PAGE_OF.get(name if name in PUBLIC else parent, "exceptions.md")
            path = "" if file == page else posixpath.relpath(f"/docs/reference/{file}", folder)
            return f"[`{name}`]({path}#{heading.lower().replace('.', '')})"
    raise LookupError(f"a docstring of {owner} refers to {target}, which is not public")
