"""Which file goes where, and writing them."""

from __future__ import annotations

import os
from importlib import resources
from pathlib import Path

from vsync.cluster.install import completion
from vsync.cluster.install.commands import all_commands
from vsync.cluster.install.man_pages import man_pages

_LOGROTATE = Path("/etc/logrotate.d/vsync")
_PLACES = {
    "vsyncd.service": "lib/systemd/system/vsyncd.service",
    "sysusers.conf": "lib/sysusers.d/vsync.conf",
    "tmpfiles.conf": "lib/tmpfiles.d/vsync.conf",
    "vsyncd.toml": "share/vsync/vsyncd.toml",
    "root-agents.conf": "share/vsync/root-agents.conf",
    "logrotate.conf": str(_LOGROTATE),
}


def layout(prefix: Path, bin_dir: Path) -> dict[Path, str | Path]:
    """Return for each path on the host the text of a file, or the target of a link."""
    files: dict[Path, str | Path] = {}
    for name, place in _PLACES.items():
        text = (resources.files("vsync.cluster.install") / "files" / name).read_text("utf-8")
        if environment := temporary_environment(bin_dir):
            text = text.replace("\nPrivateTmp=yes\n", f"\nPrivateTmp=yes\nBindReadOnlyPaths={environment}\n")
        files[prefix / place] = text.replace("@BIN@", str(bin_dir)).replace("@PREFIX@", str(prefix))
    commands = all_commands()
    zsh = "vendor-completions" if prefix == Path("/usr") else "site-functions"  # where Debian's zsh looks
    for program in (words for words in commands if " " not in words):
        own = [command for words, command in commands.items() if words.split()[0] == program]
        files[prefix / f"share/bash-completion/completions/{program}"] = completion.bash(program, own)
        files[prefix / f"share/zsh/{zsh}/_{program}"] = completion.zsh(program, own)
        files[prefix / f"share/fish/vendor_completions.d/{program}.fish"] = completion.fish(program, own)
        if bin_dir != prefix / "bin":
            files[prefix / "bin" / program] = bin_dir / program
    return files | {prefix / "share/man" / place: page for place, page in man_pages(commands).items()}


def temporary_environment(bin_dir: Path) -> Path | None:
    """Return the folder of the installation if ``PrivateTmp`` would hide it from the service."""
    hidden = {Path("/tmp"), Path("/var/tmp")}
    return next((folder for folder in (bin_dir.parent, bin_dir) if hidden & set(folder.parents)), None)


def write(root: Path, path: Path, contents: str | Path) -> None:
    """Put one of them below ``root``, in one step and readable by all. Raises ``OSError``.

    The operator's file for logrotate stays. So does a program in the place of a link.
    """
    target = root / path.relative_to(path.anchor)
    if target.exists() and (path == _LOGROTATE or (isinstance(contents, Path) and not target.is_symlink())):
        return
    for folder in reversed(target.parents):
        if not folder.exists():
            folder.mkdir()
            folder.chmod(0o755)
    new = target.with_name(f".{target.name}.{os.getpid()}~")
    try:
        if isinstance(contents, Path):
            new.symlink_to(contents)
        else:
            new.write_text(contents, "utf-8")
            new.chmod(0o644)
        new.replace(target)
    finally:
        new.unlink(missing_ok=True)
