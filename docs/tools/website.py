"""Build the site with Sphinx: ``python -m docs.tools.website [FOLDER]``. Any warning is an error."""

from __future__ import annotations

import argparse
import gc
import shutil
import sys
import tempfile
from pathlib import Path

from sphinx.cmd.build import build_main

from docs.tools.text import ROOT


def build(source: Path, target: Path) -> int:
    """Build the site of the repository ``source`` in ``target``. Return the exit code."""
    gc.set_threshold(100_000)  # Sphinx creates millions of objects, and frequent collections would scan them all
    with tempfile.TemporaryDirectory() as cache:  # with an old one, warnings would not come again
        options = ["--quiet", "--fail-on-warning", "--doctree-dir", cache, "--conf-dir", str(Path(__file__).parent)]
        code = build_main([*options, str(source), str(target)])
    if (target / "README.html").exists():
        shutil.copy(target / "README.html", target / "index.html")
    return code


def main() -> int:
    """Run the program."""
    parser = argparse.ArgumentParser(prog="python -m docs.tools.website", description="Build the site.")
    parser.add_argument("folder", nargs="?", type=Path, help="default: site/, which is emptied first")
    folder = parser.parse_args().folder
    if folder is None:
        folder = ROOT / "site"
        shutil.rmtree(folder, ignore_errors=True)
    code = build(ROOT, folder)
    print("the site has warnings or errors" if code else folder / "index.html")
    return code


if __name__ == "__main__":
    sys.exit(main())
