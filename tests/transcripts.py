"""Compares what commands print with a transcript, such as those of tests/machines/incidents.md."""

import re

from vsync.monitoring.health import Level

#: What differs from run to run: times, process ids, numbers of open files.
VARIES = re.compile(r"[\d.]+ ?(?:ms|s|min)\b|(?<=process )\d+|(?<=pid )\d+|(?<=-CONT )\d+|\d+(?= of \d+ are open)")
#: Findings about the last minutes. A busy machine causes them, too.
PAST = re.compile("stalled for|is slow|re-formed|dropped out|have lost")


def commands(transcript):
    """Return the host, the command line and the quoted output of each command."""
    return re.findall(r"^(\w)# (.*?)\n(.*?)(?=^\w# |^```|\Z)", transcript, re.DOTALL | re.MULTILINE)


def says(printed, quoted):
    """True if each quoted paragraph is printed. There is no other finding, unless a busy machine can cause it."""

    def words(text):
        return VARIES.sub("N", " ".join(text.split()))

    if head := re.match(r"(?:OK|WARNING|CRITICAL): .*", quoted):
        parts, there = (re.split("[:;,] ", line) for line in (head[0], printed.partition("\n")[0]))
        found = [each for each in printed.split("\n\n")[1:] if not PAST.search(words(each))]
        if not set(parts) <= set(there) or len(found) != quoted.count("\n\n"):
            return False
        quoted = quoted[head.end() :]
    return all(words(part) in words(printed) for part in re.split("\n\n|…", quoted))


def assert_well_formed(report, exit_code):
    """A report of ``vsync check`` begins with the level of its exit code, and its findings fit a terminal."""
    assert report.startswith(f"{Level(exit_code).name}: "), report
    assert max(map(len, report.splitlines()[1:]), default=0) <= 80, report
