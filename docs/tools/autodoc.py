"""A Sphinx extension with the directive ``api``, which applies autodoc to public names and their public members."""

from __future__ import annotations

import builtins
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator
from typing import Any

from docutils import nodes
from sphinx.addnodes import pending_xref
from sphinx.application import Sphinx
from sphinx.ext.napoleon.docstring import GoogleDocstring
from sphinx.pycode import ModuleAnalyzer
from sphinx.util.docutils import SphinxDirective

from docs.tools.api import PUBLIC, constructor_source, is_constructed, members, own_bases
from docs.tools.signatures import signature, type_text

#: Types and type variables that appear in signatures but are not exported, and so have no entry to link to.
UNLINKED = {"ClientOptions", "LockOptions", "P", "QuorumConfig", "R", "Service", "Transport", "_T"}

_ATTRIBUTES = re.compile(r"^Attributes:\n((?: +.*\n?|\n)+)", re.MULTILINE)


def setup(app: Sphinx) -> None:
    """Called by Sphinx."""
    app.add_directive("api", Api)
    app.connect("autodoc-process-signature", _hide_constructor)
    app.connect("autodoc-process-docstring", _drop_attributes, priority=400)  # before napoleon
    app.connect("doctree-read", _link_names)
    app.connect("doctree-read", _replace_dashes)
    app.connect("missing-reference", _leave_unlinked)


class Api(SphinxDirective):
    """Documents the public names in its body, one per line."""

    has_content = True

    def run(self) -> list[nodes.Node]:
        text = "\n\n".join(block for name in self.content for block in self._entry(name))
        return self.parse_text_to_nodes(f"```{{eval-rst}}\n.. highlight:: python\n\n{text}\n```")

    def _entry(self, full: str) -> Iterator[str]:
        package, _, name = full.rpartition(".")
        thing = PUBLIC[full]
        yield f".. currentmodule:: {package}"
        if inspect.isfunction(thing):
            yield f".. autofunction:: {name}{signature(thing)}"
        elif not isinstance(thing, type):
            yield self._value("data", name, "", inspect.getdoc(type(thing)))
        else:
            if is_constructed(full):
                constructor = inspect.getattr_static(thing, "__init__")
                source = "both" if constructor.__doc__ else "class"
                yield f".. autoclass:: {name}{signature(constructor, thing)}\n   :class-doc-from: {source}"
            else:
                yield f".. auto{'exception' if issubclass(thing, Exception) else 'class'}:: {name}"
            found = members(sys.modules[package], name)
            for key in sorted(found, key=lambda key: inspect.isroutine(found[key])):
                yield textwrap.indent(self._member(full, key, found[key]), "   ")

    def _member(self, owner: str, key: str, member: Any) -> str:
        kind = PUBLIC[owner]
        if member is None:
            text = _attribute_text(kind, key) or _attribute_text(PUBLIC[owner.replace("Async", "")], key)
            return self._value("attribute", key, _attribute_type(kind, key), text)
        if isinstance(member, property):
            result = signature(member.fget, kind).partition(" -> ")[2]
            return self._value("property", key, result, inspect.getdoc(member) or _attribute_text(kind, key))
        return f".. automethod:: {key}{signature(getattr(kind, key), kind)}"

    def _value(self, directive: str, name: str, annotation: str, text: str | None) -> str:
        """Describe a value without autodoc, which cannot be given its type."""
        option = f":type: {annotation}\n" if annotation else ""
        body = GoogleDocstring(text or "", self.config, what="method")
        return f".. py:{directive}:: {name}\n" + textwrap.indent(f"{option}\n{body}", "   ")


def _attribute_text(kind: type, key: str) -> str:
    """Return what an ``Attributes:`` section says about an attribute, or else its ``#:`` comment."""
    for base in own_bases(kind):
        section = textwrap.dedent("".join(_ATTRIBUTES.findall(inspect.cleandoc(base.__doc__ or ""))))
        if entry := re.search(rf"^{key}(?: \(.*?\))?:(.*(?:\n+ +.*)*)", section, re.MULTILINE):
            return inspect.cleandoc(entry[1])
    comments = (
        ModuleAnalyzer.for_module(it.__module__).find_attr_docs().get((it.__name__, key)) for it in own_bases(kind)
    )
    return "\n".join(next(filter(None, comments), []))


def _attribute_type(kind: type, key: str) -> str:
    """Return the declared type of an attribute, or that of the parameter or constant that is assigned to it."""
    for base in own_bases(kind):
        source, annotation = constructor_source(base), inspect.get_annotations(base).get(key)
        if declared := re.search(rf"self\.{key}: (.+?) = ", source):
            annotation = declared[1]
        elif copied := re.search(rf"self\.{key} = (\w+)(?:\n|  #)", source):
            annotation = annotation or vars(base)["__init__"].__annotations__.get(copied[1])
        if annotation:
            return type_text(annotation, vars(sys.modules[base.__module__]), kind)
    constant = type(getattr(kind, key, None))
    return (
        constant.__name__ if constant in (bool, float, int, str, *PUBLIC.values()) and constant is not kind else ""
    )


def _hide_constructor(app: Sphinx, what: str, name: str, *rest: Any) -> tuple[str, str] | None:
    parameters = rest[-2]
    return ("", "") if what in ("class", "exception") and parameters and not is_constructed(name) else None


def _drop_attributes(app: Sphinx, what: str, name: str, thing: object, options: object, lines: list[str]) -> None:
    """Remove the section ``Attributes:``, because each attribute gets an entry of its own."""
    lines[:] = _ATTRIBUTES.sub("", "\n".join(lines)).split("\n")


def _link_names(app: Sphinx, tree: nodes.document) -> None:
    """On every page, turn code such as ``dlm.Client`` or ``dlm.connect()`` into a link."""
    for code in list(tree.findall(nodes.literal)):
        name = code.astext().removesuffix("()")
        if name in PUBLIC and isinstance(code.parent, nodes.paragraph):
            code.replace_self(pending_xref("", code.deepcopy(), refdomain="py", reftype="obj", reftarget=name))


def _replace_dashes(app: Sphinx, tree: nodes.document) -> None:
    """Sphinx writes ``--`` after the name of a parameter and relies on smartquotes, which are disabled."""
    for field in tree.findall(nodes.field_body):
        for text in list(field.findall(nodes.Text)):
            if text == " -- ":
                text.parent.replace(text, nodes.Text(": "))


def _leave_unlinked(app: Sphinx, env: object, link: pending_xref, text: nodes.Element) -> nodes.Element | None:
    """Show Python's own names as text, because linking them needs the network. Sphinx warns of any other name."""
    module, _, name = link["reftarget"].rpartition(".")
    standard = module.partition(".")[0] in sys.stdlib_module_names if module else hasattr(builtins, name)
    return text if link.get("refdomain") == "py" and (standard or name in UNLINKED) else None
