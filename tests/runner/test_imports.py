"""No Python file imports a test file. Ruff cannot check this, because its banned imports take no patterns."""

import ast
import subprocess

import pytest

from runner.plan import ROOT


def imported_tests(source):
    """Returns the line and the dotted name of each import of a `test_*` module or function."""
    found = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import | ast.ImportFrom):
            package = f"{node.module}." if getattr(node, "module", None) else ""
            found += [(node.lineno, package + alias.name) for alias in node.names]

    return [(line, name) for line, name in found if any(part.startswith("test_") for part in name.split("."))]


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("from deploys.test_compose import Project", [(1, "deploys.test_compose.Project")]),
        ("from deploys import test_compose as compose", [(1, "deploys.test_compose")]),
        ("import json, deploys.test_compose", [(1, "deploys.test_compose")]),
        ("def helper():\n    from . import test_compose", [(2, "test_compose")]),
        ("from harness.compose import Project, latest_image", []),
    ],
)
def test_each_form_of_import_is_found(source, expected):
    assert imported_tests(source) == expected


def test_no_file_imports_a_test_file():
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.py"]
    paths = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")

    # Git also lists a deleted file until its deletion is staged.
    sources = {path: (ROOT / path).read_text() for path in paths if (ROOT / path).is_file()}
    assert "tests/machines/conftest.py" in sources

    imports = [f"{path}:{line}: {name}" for path, source in sources.items() for line, name in imported_tests(source)]
    assert not imports, "move the shared code to tests/machines/harness:\n" + "\n".join(imports)
