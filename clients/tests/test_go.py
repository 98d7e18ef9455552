"""The Go client's manual. Behaviour that only this client has is tested in clients/go."""

import os
import re
import subprocess

import pytest

from go_adapter import CLIENTS, COPY, build, go
from nodes import TIMEOUT, cluster

PROGRAM = """package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"time"

	stator "stator.invalid/client"
)

// Not every page uses it.
var _ = slices.Max[[]int]

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func main() {
SAMPLES}
"""


@pytest.mark.parametrize(("name", "min_count"), [("docs/clients.md", 2), ("clients/go/README.md", 10)])
def test_the_go_samples_print_what_their_comments_say(tmp_path, name, min_count):
    page = (CLIENTS.parent / name).read_text()
    samples = "\n".join(re.findall(r"^```go\n(.*?)^```", page, re.MULTILINE | re.DOTALL))
    expected = re.findall(r"fmt\.Println\(.*\) // (.*)", samples)
    assert len(expected) >= min_count
    build()
    module = tmp_path / "manual"
    module.mkdir()
    (module / "main.go").write_text(PROGRAM.replace("SAMPLES", samples))
    (module / "go.mod").write_text("module manual\n\ngo 1.23\n")
    # As the manual says, but with the copy whose default timeout no stall exhausts.
    client = "stator.invalid/client"
    go("mod", "edit", "-require", f"{client}@v0.0.0", "-replace", f"{client}={COPY / 'go'}", cwd=module)
    go("vet", ".", cwd=module)
    go("build", "-o", "manual", ".", cwd=module)
    with cluster(tmp_path, 1) as (node,):
        env = os.environ | {"STATOR_ENDPOINT": node.url, "CLIENTS_TIMEOUT": f"{TIMEOUT}s"}
        printed = subprocess.check_output([module / "manual"], env=env, text=True, timeout=TIMEOUT)
    assert printed.splitlines() == expected
