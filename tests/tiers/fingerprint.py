"""The hash of everything in the repository on which the results of a test file depend.

That is the product, the file itself, and its rigs. A change to one rig therefore repeats only the tests that
use it. The version number does not count, so that a release need not repeat the tests after setting it.
"""

import ast
import hashlib
import re
from functools import cache

PRODUCT = ("vsync", "dlm", "pytest_dlm", "configs", "pyproject.toml")
#: The version is in this file too, and it gets a date at a release. Only the Debian package uses it.
NOT_PRODUCT = "configs/debian/changelog"


class Fingerprints:
    """The hashes for one state of a checkout. Each file is read once."""

    def __init__(self, root):
        self._root, self._read_at = root, {}
        version = re.search(r'__version__ = "(.*)"', (root / "vsync/__init__.py").read_text("utf-8"))[1]
        # Only where it is given as this package's own, because the code also names the last release.
        self._version = re.compile(
            rb'(__version__ = "|vsync:|vsync_dlm-|vsync_)'
            + re.escape(version).replace(r"\.dev", "[.~]dev").encode()
        )
        self._digest, self._uses, self.inputs = cache(self._digest), cache(self._uses), cache(self.inputs)
        self._product_files = {file for name in PRODUCT for file in _files_in(root / name)} - {root / NOT_PRODUCT}
        self.product = self._hash(self._product_files)

    def of(self, test_file):
        return self._hash(self._product_files | self.inputs(test_file))

    def has_changed(self, test_file):
        """Return whether a file in the hash was written or removed after this object had read it."""
        files = self._product_files | self.inputs(test_file)
        return any(not file.exists() or file.stat().st_mtime_ns != self._read_at[file] for file in files)

    def inputs(self, test_file):
        """Return the file, the ``conftest.py`` files above it, and all that they use, directly or not."""
        path = self._root / test_file
        waiting = [path, *(each / "conftest.py" for each in path.parents if each.is_relative_to(self._root))]
        found = set()
        while waiting:
            file = waiting.pop()
            if file not in found and file not in self._product_files and file.is_file():
                found.add(file)
                waiting += self._uses(file)
        return found

    def _hash(self, files):
        return hashlib.sha256(b"".join(map(self._digest, sorted(files)))).hexdigest()

    def _digest(self, file):
        self._read_at[file] = file.stat().st_mtime_ns
        content = self._version.sub(rb"\1", file.read_bytes())
        return hashlib.sha256(bytes(file.relative_to(self._root)) + b"\0" + content).digest()

    def _uses(self, file):
        """A Python file uses the modules that it imports, and the modules, files and directories in its strings."""
        if file.suffix != ".py":
            return []
        tree = ast.parse(file.read_bytes())
        comments = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}  # docstrings
        modules, paths = [], []
        for node in ast.walk(tree):
            match node:
                case ast.Import(names=names):
                    modules += [alias.name for alias in names]
                case ast.ImportFrom(module=str(module), names=names):
                    modules += [module, *(f"{module}.{alias.name}" for alias in names)]
                case ast.Constant(value=str(text)) if node not in comments:
                    modules += re.findall(r"\b(?:tests|docs)(?:\.\w+)+", text)  # as in ``python -m``
                    paths += re.findall(r"^\.?\w[\w./-]{0,200}$", text.partition("::")[0])
        used = [each for module in set(modules) for each in self._files_of_module(module)]
        for name in set(paths):
            for path in (file.parent / name, self._root / name):
                # A directory of tests counts by its full name, as in the arguments of a nested pytest.
                if path.is_file() or _is_data_directory(path) or re.match(r"tests/\w", name):
                    used += _files_in(path)
        return used

    def _files_of_module(self, module):
        path = self._root.joinpath(*module.split("."))
        packages = (each for each in (path, *path.parents) if each.is_relative_to(self._root))
        return [path.with_suffix(".py"), path / "__main__.py", *(each / "__init__.py" for each in packages)]


def _is_data_directory(path):
    """A word such as "dlm" can equal the name of a directory of tests, and ".venv" is not a part of the source."""
    return path.is_dir() and not path.name.startswith(".") and not any(path.rglob("test_*.py"))


def _files_in(path):
    files = [path] if path.is_file() else path.rglob("*")
    return [file for file in files if file.is_file() and "__pycache__" not in file.parts]
