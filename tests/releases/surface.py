"""Records what programs of a release rely on: commands, settings, HTTP routes, embedding examples."""

import json
import re
import subprocess
from pathlib import Path

from server import Server


def git(*args: str) -> str:
    return subprocess.check_output(["git", *args], cwd=Path(__file__).parents[2], text=True)


def write_surface(commit: str, server: Server, out: Path) -> None:
    client = server.connect()
    lines = set()
    for command in client.call("COMMAND"):
        lines |= {f"command {one[0]} {one[1]}" for one in [command, *command[9]]}
    lines |= {f"setting {name}" for name in client.call("CONFIG", "GET", "*")[::2]}
    usage = subprocess.check_output([server.binary, "--help"], text=True)
    lines |= {f"flag {name}" for name in re.findall(r"(?m)^[ *] (?:-\w, )?(--[\w-]+)", usage)}
    locations = ("src/http/api/openapi.json", "src/api/http/api/openapi.json")
    for path in git("ls-tree", "--name-only", commit, *locations).split():
        lines.add("route GET /")
        for route, methods in json.loads(git("show", f"{commit}:{path}"))["paths"].items():
            lines |= {f"route {one.upper()} {route}" for one in methods if one != "parameters"}
    (out / "surface.txt").write_text("\n".join(sorted(lines)) + "\n")


def doc_examples(source: str) -> list[str]:
    """The doctests of a Rust file, with hidden lines shown and a main added as rustdoc does."""
    docs = "\n".join(re.findall(r"(?m)^ *//[/!] ?(.*)$", source))
    blocks = re.findall(r"(?ms)^```(\w*)\n(.*?)^```", docs)
    codes = [re.sub(r"(?m)^ *#( |$)", "", code) for kind, code in blocks if kind in ("", "no_run")]
    return [code if "fn main" in code else f"fn main() {{\n{code}}}\n" for code in codes]


def write_examples(commit: str, out: Path) -> None:
    examples = {}
    paths = git("ls-tree", "-r", "--name-only", commit, "src/lib.rs", "src/embed", "src/api/embed", "tests/examples")
    for path in paths.split():
        source, name = git("show", f"{commit}:{path}"), "_".join(path[:-3].split("/")[1:])
        if path.startswith("tests/"):
            examples[name] = source
        else:
            examples |= {f"{name}_{at}": code for at, code in enumerate(doc_examples(source))}
    pages = git("ls-tree", "--name-only", commit, "README.md", "docs/embedding.md").split()
    manual = "".join(git("show", f"{commit}:{page}") for page in pages)
    for at, code in enumerate(re.findall(r"(?s)```rust\n(.*?)```", manual)):
        signature = "async fn run() -> Result<(), Box<dyn std::error::Error>>"
        examples[f"readme_{at}"] = f"{signature} {{\n{code}Ok(())\n}}\n"
    exports = re.findall(r"pub use \w+::([^;]*);", git("show", f"{commit}:src/lib.rs"))
    names = re.findall(r"(\w+)\s*[,}]", ",".join(exports) + ",")
    examples["exports"] = "".join(f"use quorate::{name};\n" for name in names)
    examples["mod"] = "".join(f"mod {name};\n" for name in sorted(examples))
    out.mkdir(exist_ok=True)
    for name, code in examples.items():
        (out / f"{name}.rs").write_text(code)
