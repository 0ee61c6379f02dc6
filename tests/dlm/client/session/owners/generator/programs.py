"""Turns a seed into the source of a small program: a few resources, and requests that hold them in many ways.

Requests are unrelated to each other, even if one starts another. Each is a function with *pauses*, at which the
scheduler continues some other request. A seed gives the same source on every version of Python.
"""

import random
import re
from dataclasses import dataclass, replace
from typing import NamedTuple

__all__ = ["MAX_REQUESTS", "compose"]

LOCKS = ("lock", "read lock")
REENTRANT_LOCKS = ("reentrant lock", "reentrant read lock")
KINDS = (*LOCKS, *REENTRANT_LOCKS, "semaphore", "election")

#: What runs a request, and the form that its function must have.
HOSTS = {
    "thread": "function",
    "pool job": "function",
    "greenlet": "function",
    "task": "coroutine",
    "a plain job for each step": "generator",
    "a job with a context for each step": "generator",
    "to_thread for each step": "generator",
    "a thread for each step": "generator",
    "a task for each step": "generator",
    "async for": "async generator",
    "a task for each async step": "async generator",
}
ASYNC_FORMS = ("coroutine", "async generator")
IN_EVENT_LOOP = ("task", "a task for each step", "async for", "a task for each async step")
PAUSES = {
    "function": "me.pause()",
    "coroutine": "await me.pause()",
    "generator": "yield",
    "async generator": "yield",
}

#: The ways to hold a resource. The oracle's ``hold`` supplies the object, with a timeout that suits the situation.
STYLES = {
    "with": "{async}with hold.lock as held:\n    BODY",
    "exit stack": "{async}with {Stack}() as stack:\n    held = {await}stack.{enter}(hold.lock)\n    BODY",
    "moved exit stack": """\
{async}with {Stack}() as stack:
    held = {await}stack.{enter}(hold.lock)
    {moved} = stack.pop_all()
try:
    BODY
finally:
    {elsewhere}({moved}.{close})""",
    "contextmanager": "{async}with {a}entered(hold.lock) as held:\n    BODY",
    "acquire in contextmanager": "{async}with {a}acquired(hold.lock) as held:\n    BODY",
    "acquire": "held = {await}hold.lock.acquire()\ntry:\n    BODY\nfinally:\n    {await}hold.lock.release()",
    "acquire and slip": """\
try:
    held = {await}{bounded}(hold.lock.acquire())
except dlm.DLMError:
    with hold.slip():
        {await}hold.lock.release()
    raise
try:
    BODY
finally:
    {await}hold.lock.release()
hold.has_left()
{pause}
with hold.slip():
    {await}hold.lock.release()""",
    "acquire elsewhere": """\
held = {elsewhere}(hold.lock.acquire)
try:
    BODY
finally:
    {elsewhere}(hold.lock.release)""",
    "handle": """\
held = {await}hold.lock.{acquire}(timeout=hold.timeout)
try:
    BODY
finally:
    {elsewhere}(held.release)""",
    "synchronized": """\
@hold.synchronized(held_as="held")
{async}def {function}(held):
    BODY
{await}{function}()""",
    "loop": "if hold.has_no_timeout():\n    {async}for held in hold.lock:\n        BODY\n        break",
}
_OF_BLOCKS = ("with", "exit stack", "moved exit stack", "contextmanager")
_OF_ALL_LOCKS = (*_OF_BLOCKS, "acquire in contextmanager", "acquire", "synchronized")
STYLES_OF = {
    **dict.fromkeys(LOCKS, (*_OF_ALL_LOCKS, "handle", *["acquire elsewhere"] * 4, *["acquire and slip"] * 3)),
    **dict.fromkeys(REENTRANT_LOCKS, _OF_ALL_LOCKS),
    "semaphore": (*_OF_BLOCKS, "handle"),
    "election": ("handle", "loop"),
}
_BLOCKING_WORDS = {
    "async": "",
    "await": "",
    "a": "",
    "Stack": "ExitStack",
    "enter": "enter_context",
    "close": "close",
}
_ASYNC_WORDS = {
    "async": "async ", "await": "await ", "a": "async_", "Stack": "AsyncExitStack", "enter": "enter_async_context",
    "close": "aclose",
}  # fmt: skip
MAX_DEPTH = 3
MAX_REQUESTS = 7


class _Resource(NamedTuple):
    name: str
    kind: str
    is_async: bool
    is_shared: bool


@dataclass(frozen=True)
class _Scope:
    """Where a statement stands."""

    host: str
    form: str  #: of the enclosing function, or "call" or "async call" if that must return without a pause
    in_loop: bool
    in_greenlet: bool = False
    depth: int = 0


def compose(seed):
    """Return the source of a program."""
    return _Composer(random.Random(seed)).program()


def _indented(lines):
    return ["    " + line for line in lines]


class _Composer:
    def __init__(self, rng):
        self.rng = rng
        self.resources = [
            _Resource(name, rng.choice(KINDS), rng.random() < 0.35, rng.random() < 0.8)
            for name in "ab"[: rng.choice((1, 1, 2))]
        ]
        only_async = all(resource.is_async for resource in self.resources)
        hosts = [host for host, form in HOSTS.items() if form in ASYNC_FORMS or not only_async]
        self.hosts = rng.sample(hosts, rng.randint(1, 3))  # few kinds, so that requests often share a thread
        self.definitions = []
        self.requests = self.names = 0

    def program(self):
        lines = [
            f"{name} = resource({name!r}, {kind!r}, {is_async=}, {is_shared=})"
            for name, kind, is_async, is_shared in self.resources
        ]
        starts = [f"start({self.request()})" for _ in range(self.rng.randint(2, 4))]
        return "\n".join([*lines, *self.definitions, "", *starts, ""])

    def request(self, host=None):
        """Define a request, and return its name."""
        self.requests += 1
        name, host = f"request{self.requests}", host or self.rng.choice(self.hosts)
        scope = _Scope(host, HOSTS[host], host in IN_EVENT_LOOP)
        body = [line for _ in range(self.rng.randint(1, 2)) for line in (*self.hold(scope), PAUSES[scope.form])]
        keyword = "async def" if scope.form in ASYNC_FORMS else "def"
        self.definitions += ["", f"@run_by({host!r})", f"{keyword} {name}(me):", *_indented(body)]
        return name

    def new_name(self, word):
        self.names += 1
        return f"{word}{self.names}"

    def hold(self, scope):
        usable = [each for each in self.resources if scope.form in ASYNC_FORMS or not each.is_async]
        if not usable:
            return ["pass"]
        resource = self.rng.choice(usable)
        style = self.rng.choice(STYLES_OF[resource.kind])
        if style == "acquire and slip" and (scope.depth or scope.form not in ("function", "coroutine")):
            style = "acquire"  # an inner slip releases the outer hold, and each step of a generator is a caller
        inner = replace(scope, depth=scope.depth + 1)
        if style == "synchronized":
            form = "coroutine" if resource.is_async else "function"
            inner = replace(
                inner, form=form if scope.form == form else "async call" if resource.is_async else "call"
            )
        has_own_thread = scope.host in ("thread", "pool job")
        can_wait = (resource.is_async or has_own_thread) and scope.depth == 0 and inner.form in PAUSES
        waits = can_wait and style != "acquire elsewhere" and self.rng.random() < 0.5
        body = ["with hold.inside(held):", *_indented([*[PAUSES.get(inner.form)] * waits, *self.body(inner)])]
        lines = []
        for line in STYLES[style].format(**self.words(resource, scope)).splitlines():
            lines += [line.replace("BODY", each) for each in body] if "BODY" in line else [line]
        lines = [f"with me.attempt({resource.name}, {style!r}{', waits=True' * waits}) as hold:", *_indented(lines)]
        return [_numbered(line, scope.depth) for line in lines]

    def words(self, resource, scope):
        elsewhere = ["me.in_plain_job", "me.in_job_with_context"]
        elsewhere += ["await asyncio.to_thread"] * 2 * (scope.form in ASYNC_FORMS)
        return {
            **(_ASYNC_WORDS if resource.is_async else _BLOCKING_WORDS),
            "elsewhere": "await in_task" if resource.is_async else self.rng.choice(elsewhere),
            "bounded": self.rng.choice(("", "under_wait_for")) if resource.is_async else "",
            "pause": PAUSES.get(scope.form),
            "acquire": "campaign" if resource.kind == "election" else "acquire",
            "moved": self.new_name("moved"),
            "function": self.new_name("decorated"),
        }

    def body(self, scope):
        choices = [self.pause] * 4
        if scope.depth < MAX_DEPTH:
            choices += [self.hold, self.hold, self.call]
        if self.requests < MAX_REQUESTS and scope.form in PAUSES:
            choices.append(self.children)
        return [line for _ in range(self.rng.randint(1, 3)) for line in self.rng.choice(choices)(scope)]

    def pause(self, scope):
        return [PAUSES.get(scope.form, "pass")]

    def call(self, scope):
        """Call a function in another context, event loop or greenlet, and wait for it."""
        ways = ["copy_context().run", "Context().run"]
        if not scope.in_loop:
            ways.append("in_new_event_loop")
        elif not scope.in_greenlet and scope.host != "greenlet":
            ways.append("in_greenlet")  # as the asyncio interface of SQLAlchemy does
        way, name = self.rng.choice(ways), self.new_name("called")
        in_loop, in_greenlet = (
            scope.in_loop or way == "in_new_event_loop",
            scope.in_greenlet or way == "in_greenlet",
        )
        inner = replace(scope, form="call", in_loop=in_loop, in_greenlet=in_greenlet)
        return [f"def {name}():", *_indented(self.hold(inner)), f"{way}({name})"]

    def children(self, scope):
        """Start other requests, which get a copy of the context."""
        way = self.rng.choice(("start", "gather", "eager") if scope.form == "coroutine" else ("start",))
        if way == "gather":
            return [f"await me.gather({self.request('task')}, {self.request('task')})"]
        if way == "eager":
            return [f"await me.start_eagerly({self.request('task')})"]
        return [f"start({self.request()})"]


def _numbered(line, depth):
    """Give the variables of each level their own names. Those of inner levels have their numbers already."""
    return re.sub(r"\b(hold|held)\b", rf"\g<1>{depth}", line)
