"""A page's samples in one language form one program, which must type-check and run."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from adapters import WORK
from nodes import TIMEOUT, cluster

ROOT = Path(__file__).parents[2]
MANUAL = ("docs/clients.md", 1)


def extract(page, min_count, language, path):
    samples = re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    assert len(samples) >= min_count
    path.write_text("\n".join(samples))
    return path


def run(tmp_path, *command):
    with cluster(tmp_path, 1) as (node,):
        subprocess.run(command, env=os.environ | {"STATOR_ENDPOINT": node.url}, check=True, timeout=TIMEOUT)


@pytest.mark.parametrize(("page", "min_count"), [MANUAL, ("clients/python/README.md", 6)])
def test_python(tmp_path, page, min_count):
    program = extract(page, min_count, "python", tmp_path / "manual.py")
    subprocess.run([sys.executable, "-m", "mypy", "--strict", "--cache-dir", WORK / "mypy", program], check=True)
    # A stall must not exhaust the default timeout.
    prelude = f"import runpy, stator; stator._transport.DEFAULT_TIMEOUT = {TIMEOUT}; runpy.run_path({str(program)!r})"
    run(tmp_path, sys.executable, "-c", prelude)


@pytest.mark.parametrize(("page", "min_count"), [MANUAL, ("clients/typescript/README.md", 6)])
def test_typescript(tmp_path, page, min_count):
    program = extract(page, min_count, "ts", WORK / f"app/manual_{Path(page).stem}.ts")
    tools = WORK / "typescript/node_modules"
    flags = ["--strict", "--module", "nodenext", "--lib", "es2022", "--types", "node", "--typeRoots", tools / "@types"]
    subprocess.run([tools / ".bin/tsc", *flags, "--skipDefaultLibCheck", program], check=True, cwd=program.parent)
    # As above; here the clock for deadlines stands still.
    run(tmp_path, "node", "--import", "data:text/javascript,performance.now = () => 0", program.with_suffix(".js"))
