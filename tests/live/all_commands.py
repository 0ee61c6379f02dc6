"""Every command line that shows names."""

from __future__ import annotations

import contextlib
import io

from dlm.cli import main as dlm_main
from vsync import cli

ODD = "x\nFORGED\r\x1b[2J\x9b\u202e\u2028 '[b]%s{0}磁"
#: ``@`` stands for the odd name. These print what others have named.
SHOWING = [
    "vsync status --verbose",
    "vsync status", "vsync groups", "dlm ls --space @", "dlm show @ --space @", "dlm show @ --why --space @",
    "dlm history @ --space @", "dlm space ls", "dlm failures", "vsync states ls",
]  # fmt: skip
OTHERS = [
    "vsync check", "vsync check --url @", "vsync check @",
    "vsync top --once", "vsync top --once --url @", "vsync web --listen @",
    "vsync metrics --listen @", "vsync metrics --url @://",
    "vsync install --root @ --list", "vsync install --root @ --prefix @", "vsync report -o @/@ -c @",
    "vsync members", "vsync watch -n 1", "vsync bootstrap --yes", "vsync record dump @.flight", "vsync version",
    "vsync keygen -o @.key", "vsync keygen --show @", "vsync nodes ls", "vsync nodes export", "vsync nodes add @ @",
    "vsync nodes remove @", "vsync nodes replace @", "vsync nodes set @ --votes 1", "vsync nodes add-link @=@",
    "vsync nodes remove-link @", "vsync config show", "vsync config set @=@", "vsync status --url @", "vsync @",
    "vsync nodes end-probation @",
    "dlm ls --waiting @", "dlm ls --node @",
    "dlm ls @", "dlm ls a @", "dlm ls --space @2", "dlm show @", "dlm history @", "dlm history @ --at 1 --space @",
    "dlm space create @", "dlm space set @2 --recovery", "dlm space release @", "dlm recovered @ 1", "dlm fences",
    "dlm fence-ack @", "dlm fence-check @", "dlm record @/@", "dlm replay @", "dlm --url @ ls", "dlm --@",
    "vsync record replay @",
    "vsync clients add @ --user @ -c @", "vsync clients ls -c @", "vsync clients revoke @ -c @",
    "dlm break @", "dlm reset-once @", "vsync drain --undo", "dlm ctdb-mutex @ --url @",
    "dlm delete-counter @",
    "dlm run --@ a --", "vsync config diff", "vsync keys show", "vsync keys reload",
    "vsync init --dir @", "vsync join @ --dir @", "vsync invite --replace @", "vsync adopt", "vsync keys rotate",
    "vsync view", "vsync view set @ --off @", "vsync backup @", "vsync restore @ --dir @",
    "vsync move @ --address @ --dir @", "vsync start --dir @", "vsync stop --dir @", "vsync leave --dir @",
    "vsync up --seeds @ --dir @", "vsync up --seeds a --address @ --dir @", "vsync up --seeds a --secret-file @",
    "vsync autopilot show", "vsync autopilot set --secret-file @", "vsync autopilot revoke",
    "vsync states export @ @.state", "vsync states import @", "vsync states discard @", "vsync states delete @",
    "vsync states set @ --mode 660",
    "vsync recover --yes", "vsync recover --from @ --use @ --state @ --counter @ --set-counter @=1 --dry-run",
]  # fmt: skip


class Terminal(io.TextIOWrapper):
    def isatty(self):
        return True


OUTPUTS = {"pipe": (io.TextIOWrapper, "utf-8"), "terminal": (Terminal, "utf-8"), "latin": (Terminal, "latin-1")}


def run(line, name=ODD, output="pipe"):
    """Return all that a command prints."""
    program, *arguments = (word.replace("@", name) for word in line.split())
    kind, encoding = OUTPUTS[output]
    printed = io.BytesIO()
    out, err = (kind(printed, encoding, errors, write_through=True) for errors in ("strict", "backslashreplace"))
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err), contextlib.suppress(SystemExit):
        (cli.run if program == "vsync" else dlm_main)(arguments)
    return printed.getvalue().decode(encoding)
