"""The samples of each language's page form one program, which must type-check and run."""

import os
import re
import subprocess
import sys
from pathlib import Path

from adapters import WORK
from nodes import TIMEOUT, cluster

DOCS = Path(__file__).parents[2] / "docs"


def extract(page, language, path):
    samples = re.findall(rf"^```{language}\n(.*?)^```", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL)
    assert len(samples) >= 6
    path.write_text("\n".join(samples))
    return path


def run(tmp_path, *command):
    with cluster(tmp_path, 1) as (node,):
        subprocess.run(command, env=os.environ | {"STATOR_ENDPOINT": node.url}, check=True, timeout=TIMEOUT)


def test_python(tmp_path):
    program = extract("python.md", "python", tmp_path / "manual.py")
    subprocess.run([sys.executable, "-m", "mypy", "--strict", "--cache-dir", WORK / "mypy", program], check=True)
    # A stall must not exhaust the default timeout.
    prelude = f"import runpy, stator; stator._transport.DEFAULT_TIMEOUT = {TIMEOUT}; runpy.run_path({str(program)!r})"
    run(tmp_path, sys.executable, "-c", prelude)


def test_typescript(tmp_path):
    program = extract("typescript.md", "ts", WORK / "app/manual.ts")
    tools = WORK / "typescript/node_modules"
    flags = ["--strict", "--module", "nodenext", "--lib", "es2022", "--types", "node", "--typeRoots", tools / "@types"]
    subprocess.run([tools / ".bin/tsc", *flags, "--skipDefaultLibCheck", program], check=True, cwd=program.parent)
    # As above; here the clock for deadlines stands still.
    run(tmp_path, "node", "--import", "data:text/javascript,performance.now = () => 0", program.with_suffix(".js"))
