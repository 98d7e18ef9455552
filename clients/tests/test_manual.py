"""The samples of each language's page form one program, which must type-check and run."""

import os
import re
import subprocess
import sys
from pathlib import Path

from adapters import WORK
from nodes import cluster

DOCS = Path(__file__).parents[2] / "docs"


def extract(page, language, path):
    samples = re.findall(rf"^```{language}\n(.*?)^```", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL)
    assert len(samples) >= 6
    path.write_text("\n".join(samples))
    return path


def run(tmp_path, *command):
    with cluster(tmp_path, 1) as (node,):
        subprocess.run(command, env=os.environ | {"STATOR_ENDPOINT": node.url}, check=True, timeout=120)


def test_python(tmp_path):
    program = extract("python.md", "python", tmp_path / "manual.py")
    subprocess.run([sys.executable, "-m", "mypy", "--strict", "--cache-dir", WORK / "mypy", program], check=True)
    run(tmp_path, sys.executable, program)


def test_typescript(tmp_path):
    program = extract("typescript.md", "ts", WORK / "app/manual.ts")
    tools = WORK / "typescript/node_modules"
    flags = ["--strict", "--module", "nodenext", "--lib", "es2022", "--types", "node", "--typeRoots", tools / "@types"]
    subprocess.run([tools / ".bin/tsc", *flags, "--skipDefaultLibCheck", program], check=True, cwd=program.parent)
    run(tmp_path, "node", program.with_suffix(".js"))
