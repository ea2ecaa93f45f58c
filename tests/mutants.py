"""Checks the mutants. tests/mutants.sh starts this program, and describes its use."""

# ruff: noqa: S603, S607 - It runs the git and the cargo of the PATH.

import contextlib
import fcntl
import hashlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from mutant_switches import can_switch, switch

PROJECT = Path(__file__).resolve().parent.parent
WORK = (PROJECT / (os.environ.get("WORK") or "target/mutants")).resolve()
COPY = WORK / "copy"
CARGO_FLAGS = shlex.split(os.environ.get("CARGO_FLAGS", ""))
# A test that waits in vain fails only after minutes, and later on a busy machine.
TEST_SECONDS = 900
# MUTANT is always set, so that reading it allocates the same with and without a mutant.
NO_MUTANT = "(none)"

Files = dict[str, bytes]


class Test(NamedTuple):
    """A line `Caught by:` of a patch."""

    package: str
    program: str
    name: str

    def target(self) -> tuple[str, ...]:
        """The flags that make cargo select the test's program."""
        # With other packages selected, dependencies get other features and are compiled again.
        package = ("-p", self.package) if self.package in ("quorate-core", "quorate-check") else ()
        return (*package, "--lib") if self.program == "lib" else (*package, "--test", self.program)


class Mutant(NamedTuple):
    """A patch, with the new content of each file that it changes."""

    name: str
    tests: list[Test]
    files: Files


class Progress:
    """The facts that runs with the same inputs have established. Faults are not saved, so they are checked again."""

    def __init__(self, inputs: object) -> None:
        self.file = WORK / f"progress-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:16]}"
        self.facts = set(self.file.read_text().splitlines() if self.file.exists() else [])

    def has(self, *fact: object) -> bool:
        """Whether the fact is saved."""
        return json.dumps(fact) in self.facts

    def save(self, *fact: object) -> None:
        """Saves the fact at once."""
        if not self.has(*fact):
            self.facts.add(json.dumps(fact))
            with self.file.open("a") as file:
                print(json.dumps(fact), file=file)


def git(directory: Path, *arguments: str) -> list[str]:
    """Returns the fields that git prints with `-z`."""
    done = subprocess.run(["git", *arguments], cwd=directory, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"git {' '.join(arguments)} failed")
    return done.stdout.split("\0")[:-1]


def write(directory: Path, files: Files, mode: int) -> None:
    """Writes the files. Unchanged files keep their times, so that cargo compiles only what has changed."""
    for path, content in files.items():
        file = directory / path
        if not file.is_file() or file.read_bytes() != content:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
            file.chmod(mode)


def install(files: Files) -> None:
    """Makes the copy consist of these files. That also removes the mutant of an interrupted run."""
    for path in set(git(COPY, "ls-files", "-z", "--others", "--exclude=/target")) - set(files):
        (COPY / path).unlink()
    write(COPY, files, 0o755)


def load(patch: Path, sources: Files) -> Mutant:
    """Applies a patch in a temporary directory. A deleted file counts as empty."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        git(directory, "init", "-q")
        paths = [line.split("\t")[2] for line in git(directory, "apply", "-z", "--numstat", str(patch))]
        write(directory, {path: sources[path] for path in paths if path in sources}, 0o644)
        git(directory, "apply", str(patch))
        files = {path: (directory / path).read_bytes() if (directory / path).exists() else b"" for path in paths}
    lines = set(re.findall(r"^Caught by: (.*)", patch.read_text(), re.MULTILINE))
    return Mutant(patch.stem, sorted(Test(*line.split()) for line in lines), files)


def can_share(mutant: Mutant, sources: Files) -> bool:
    """Whether the whole patch can become a switch."""
    files = mutant.files.items()
    return all(path in sources and can_switch(path, sources[path].decode(), new.decode()) for path, new in files)


def cargo(*arguments: str, seconds: int | None = None, **variables: str) -> tuple[bool, str]:
    """Runs `cargo quick` in the copy. Returns whether it succeeded, and its output."""
    with (WORK / "output").open("w") as output:
        process = subprocess.Popen(
            ["cargo", "quick", *CARGO_FLAGS, *arguments],
            cwd=COPY,
            env=os.environ | variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            process_group=0,
        )
    try:
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(seconds)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGTERM)
    return process.wait() == 0, (WORK / "output").read_text(errors="replace")


def outcome(test: Test, mutant: str) -> str:
    """Returns passed, failed, or broken if the test is missing or does not end."""
    is_built, output = cargo(*test.target(), "--no-run")
    if is_built:
        # The simulation runs all seeds, as in the gate.
        seeds = {"ALL_SEEDS": "1"} if test.program == "simulation" else {}
        arguments = [*test.target(), "--", "--exact", "--include-ignored", test.name]
        _, output = cargo(*arguments, seconds=TEST_SECONDS, MUTANT=mutant, **seeds)
    if " 0 passed; 1 failed" in output:
        return "failed"
    if " 1 passed; 0 failed" in output:
        return "passed"
    print(*output.splitlines()[-20:], sep="\n", file=sys.stderr)
    return "broken"


def merge(mutants: list[Mutant], sources: Files) -> tuple[Files, dict[tuple[str, int], set[str]]]:
    """Returns the sources with switches, and for a file and line the mutants of the function there."""
    files = dict(sources)
    owners: dict[tuple[str, int], set[str]] = {}
    for path in {path for mutant in mutants for path in mutant.files}:
        versions = {mutant.name: mutant.files[path].decode() for mutant in mutants if path in mutant.files}
        text, lines = switch(sources[path].decode(), versions)
        files[path] = text.encode()
        for name, numbers in lines.items():
            for number in numbers:
                owners.setdefault((path, number), set()).add(name)
    return files, owners


def places(message: dict[str, Any]) -> Iterator[tuple[str, int]]:
    """The files and lines that a message of the compiler names, also in its notes and as calls of macros."""
    for first in message["spans"]:
        span = first
        while span:
            yield os.path.normpath(span["file_name"]), span["line_start"]
            span = span["expansion"] and span["expansion"]["span"]
    for child in message["children"]:
        yield from places(child)


def compile_errors(targets: set[tuple[str, ...]]) -> list[dict[str, Any]]:
    """Builds the test programs, and returns the errors of the first one that does not compile."""
    for target in sorted(targets):
        _, output = cargo(*target, "--no-run", "--message-format=json")
        lines = [line for line in output.splitlines() if line.startswith('{"reason":"compiler-message"')]
        messages = [json.loads(line)["message"] for line in lines]
        if errors := [message for message in messages if message["level"] == "error"]:
            return errors
    return []


def build_shared(mutants: list[Mutant], sources: Files, progress: Progress) -> list[Mutant]:
    """Builds as many mutants as possible into the copy, and returns them."""
    shared = [it for it in mutants if can_share(it, sources) and not progress.has("own build", it.name)]
    pending = [test for it in mutants for test in it.tests if not progress.has(NO_MUTANT, test)]
    pending += [test for it in shared for test in it.tests if not progress.has(it.name, test)]
    while True:
        files, owners = merge(shared, sources)
        install(files)
        errors = compile_errors({test.target() for test in pending})
        if not errors:
            return shared
        print(errors[0]["rendered"], file=sys.stderr)
        if not shared:
            sys.exit("the project does not compile without a mutant")
        blamed = {name for error in errors for place in places(error) for name in owners.get(place, ())}
        for name in sorted(blamed):
            print(f"{name} gets a build of its own, because its function does not compile", file=sys.stderr)
            progress.save("own build", name)
        # An error outside the switched functions may come from any mutant.
        shared = [it for it in shared if it.name not in blamed] if blamed else []


def check(mutants: list[Mutant], sources: Files) -> int:
    """Prints the verdicts, and returns the number of faults."""
    progress = Progress((sources, mutants, CARGO_FLAGS))
    shared = build_shared(mutants, sources, progress)
    print(f"{len(shared)} of {len(mutants)} mutants share a build", file=sys.stderr)
    faults = 0
    for test in sorted({test for it in mutants for test in it.tests if not progress.has(NO_MUTANT, test)}):
        found = outcome(test, NO_MUTANT)
        if found == "passed":
            progress.save(NO_MUTANT, test)
        else:
            print(f"WITHOUT A MUTANT, {found}: {test.name}", flush=True)
            faults += 1
    for mutant in shared + [mutant for mutant in mutants if mutant not in shared]:
        if mutant not in shared:
            install(sources | mutant.files)
        for test in mutant.tests:
            found = "failed" if progress.has(mutant.name, test) else outcome(test, mutant.name)
            # A failure proves something only if the test has passed without the mutant.
            if found == "failed" and progress.has(NO_MUTANT, test):
                progress.save(mutant.name, test)
            verdict = "caught by" if found == "failed" else f"NOT CAUGHT, {found}:"
            print(f"{mutant.name:30} {verdict} {test.name}", flush=True)
            faults += found != "failed"
    return faults


def prepare() -> None:
    """Creates the directory of the copy, and sets the environment for cargo."""
    (COPY / "target").mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(WORK, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"another run uses {WORK}: wait for it, or set WORK to another directory")
    git(COPY, "init", "-q")
    wrapper = WORK / "rustc"
    for link, target in [(COPY / "target/tools", PROJECT / "target/tools"), (wrapper, PROJECT / ".cargo/rustc.sh")]:
        link.unlink(missing_ok=True)
        link.symlink_to(target)
    # The copy shares the project's compiled dependencies. Cargo keeps the crates of each wrapper apart.
    os.environ["CARGO_BUILD_BUILD_DIR"] = str(PROJECT / "target")
    os.environ["CARGO_TARGET_DIR"] = str(WORK / "built")
    os.environ["RUSTC_WORKSPACE_WRAPPER"] = str(wrapper)
    # RUSTFLAGS could deny the warnings that mutants cause.
    for name in ("ALL_SEEDS", "PROGRAM_UNDER_TEST", "RUSTFLAGS"):
        os.environ.pop(name, None)


def main() -> None:
    """Checks the patches that the arguments name."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    patches = [PROJECT / argument for argument in sys.argv[1:]]
    if len({patch.stem for patch in patches}) < len(patches):
        sys.exit("two patches have the same file name, which must identify one mutant: rename one")
    prepare()
    paths = git(PROJECT, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    sources = {path: (PROJECT / path).read_bytes() for path in sorted(paths) if (PROJECT / path).is_file()}
    faults = check([load(patch, sources) for patch in patches], sources)
    print(f"{len(patches)} mutants, {faults} faults")
    sys.exit(faults > 0)


if __name__ == "__main__":
    main()
