#!/usr/bin/env python3
"""run.py [PATTERN]: breaks one rule of the protocol after the other in a copy of the tree. A test must fail for each broken rule.

Prints a line for each rule. Fails if no test has noticed one of them, or if PATTERN matches no rule. A timeout or a crash is no notice.
PATTERN: only rules whose name matches this regular expression. SEEDS (300): number of simulated sequences of events, and of stories.

rules.txt has a block for each broken rule, separated by empty lines:

    the name of the rule
    the file, relative to src/engine
    - the lines to replace, which must occur exactly once in the file
    + the new lines
    = the suite and the test that notices it

If the last line is missing, or its test passes, all tests run until one fails. That can take minutes, so write its name there.

Compiling takes longer than most tests. So each function gets all its broken bodies at once, and the variable MUTANT chooses one.
"""

import fcntl
import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache
from itertools import filterfalse
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# For each suite: its crate, the crate's directory, and how cargo selects it.
SUITES = {
    "unit": ("haclusterd-engine", "src/engine", "--lib"),
    "sim": ("haclusterd-engine", "src/engine", "--test=sim"),
    "stories": ("haclusterd-files", "src/files", "--test=stories"),
}
# In seconds. It must let the whole simulation end on two slow cores.
LIMIT = 1800
SWITCH = """
fn mutant() -> usize {
    static NUMBER: std::sync::LazyLock<usize> = std::sync::LazyLock::new(|| std::env::var("MUTANT").unwrap().parse().unwrap());
    *NUMBER
}
"""
# A function as rustfmt writes it: its indentation, and the rest of its signature.
SIGNATURE = re.compile(r"^( *)(?:pub(?:\([^)]*\))? )?fn ((?:(?![;{]\n)[\s\S])*)\{\n", re.MULTILINE)

# Its suite and its name.
Test = tuple[str, str]


@dataclass(frozen=True)
class Rule:
    number: int
    name: str
    file: str
    old: str
    new: str
    test: Test | None

    def suites(self) -> list[str]:
        return [suite for suite, (_, directory, _) in SUITES.items() if self.file.startswith(directory)]


def read_rules() -> list[Rule]:
    rules = []
    for number, block in enumerate((ROOT / "tests/mutants/rules.txt").read_text().strip().split("\n\n"), start=1):
        name, file, *lines = block.split("\n")
        file = os.path.normpath(f"src/engine/{file}")
        old, new, test = ("\n".join(line[2:] for line in lines if line.startswith(mark)) for mark in "-+=")
        if (ROOT / file).read_text().count(old) != 1:
            sys.exit(f"{name}: {file} must contain this text exactly once: {old}")

        suite, _, test = test.partition(" ")
        rules.append(Rule(number, name, file, old, new, (suite, test) if test else None))
    return rules


def body_of(rule: Rule) -> tuple[int, int] | None:
    """Where the body that the rule changes begins and ends. None: there is no function that could have two bodies."""
    text = (ROOT / rule.file).read_text()
    at = text.index(rule.old)
    for signature in reversed(list(SIGNATURE.finditer(text, 0, at))):
        end = text.index(f"\n{signature[1]}}}\n", signature.end())
        if at < end:
            # Each body would return another type.
            return None if re.search(r"-> .*impl ", signature[2]) else (signature.end(), end)
    return None


def weave(rules: list[Rule]) -> dict[str, str]:
    """The files in which MUTANT can break each of these rules."""
    bodies: dict[str, dict[tuple[int, int], list[Rule]]] = defaultdict(lambda: defaultdict(list))
    for rule in rules:
        if body := body_of(rule):
            bodies[rule.file][body].append(rule)

    files = {}
    for file, of_file in bodies.items():
        text = (ROOT / file).read_text()
        for (start, end), of_body in sorted(of_file.items(), reverse=True):
            sound = text[start:end]
            arms = "".join(f"{rule.number} => {{\n{sound.replace(rule.old, rule.new)}\n}}\n" for rule in of_body)
            text = f"{text[:start]}match crate::mutant() {{\n{arms}_ => {{\n{sound}\n}}\n}}{text[end:]}"
        files[file] = text

    for root in {f"{directory}/lib.rs" for _, directory, _ in SUITES.values()}:
        files[root] = files.get(root, (ROOT / root).read_text()) + SWITCH
    return files


class Tree:
    """A copy of the sources, with its test programs."""

    def __init__(self) -> None:
        metadata = subprocess.check_output(["cargo", "metadata", "--format-version=1", "--no-deps", "--locked"], cwd=ROOT)
        target = Path(json.loads(metadata)["target_directory"]) / "mutants"
        seeds = os.environ.get("SEEDS", "300")

        # A second run would replace the programs of this one.
        target.mkdir(parents=True, exist_ok=True)
        self.lock = (target / "lock").open("w")
        fcntl.flock(self.lock, fcntl.LOCK_EX)

        self.path = target / "tree"
        self.programs: dict[str, str] = {}
        self.variables = os.environ | {"CARGO_TARGET_DIR": str(target / "target"), "CARGO_INCREMENTAL": "1"}
        self.variables |= {"SIM_SEEDS": seeds, "STORIES": seeds, "RUST_BACKTRACE": "0"}

    def write(self, changed: dict[str, str]) -> None:
        """Files that stay the same keep their times, so that cargo does not compile them again."""
        listed = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=ROOT, text=True)
        names = {name for name in listed.split("\0") if (ROOT / name).is_file()}
        for copy in self.path.rglob("*"):
            if copy.is_file() and str(copy.relative_to(self.path)) not in names:
                copy.unlink()

        for name in names:
            copy = self.path / name
            content = changed[name].encode() if name in changed else (ROOT / name).read_bytes()
            if not copy.exists() or copy.read_bytes() != content:
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.write_bytes(content)
        self.programs.clear()

    def program(self, suite: str) -> str:
        if suite not in self.programs:
            crate, _, selection = SUITES[suite]
            command = ["cargo", "test", "--locked", "--no-run", "--message-format=json-render-diagnostics", "-p", crate, selection]
            build = subprocess.run(command, cwd=self.path, env=self.variables, capture_output=True, text=True)
            if build.returncode != 0:
                sys.exit(f"{build.stderr}\nthe broken rules do not compile in {self.path}")
            messages = map(json.loads, build.stdout.splitlines())
            self.programs[suite] = next(message["executable"] for message in messages if message.get("executable"))
        return self.programs[suite]

    def first_failure(self, mutant: int, suite: str, test: str | None = None) -> str | None:
        """Runs one test, or all until one fails. Mutant 0 breaks nothing."""
        # A recorded trace changes with any rule, so it shows nothing about this one.
        selection = ["--exact", test] if test else ["--skip", "traces::"]
        command = ["timeout", "--foreground", str(LIMIT), self.program(suite), "--include-ignored", *selection]
        directory, variables = self.path / SUITES[suite][1], self.variables | {"MUTANT": str(mutant)}

        with subprocess.Popen(command, cwd=directory, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as run:
            for line in run.stdout or []:
                if failed := re.fullmatch(r"test (\S+) \.\.\. FAILED\n", line):
                    # The stories also fail if a situation no longer arises. That breaks no guarantee.
                    if suite == "stories" and "in no story" in run.stdout.read():
                        return None
                    run.terminate()
                    return failed[1]
        if run.returncode != 0:
            print(f"{suite} {test or 'tests'}: timeout or crash with mutant {mutant}, status {run.returncode}", flush=True)
        return None


@cache
def require_success(tree: Tree, test: Test) -> None:
    if tree.first_failure(0, *test):
        sys.exit(f"{' '.join(test)} fails without any broken rule")


def find_test(tree: Tree, rule: Rule) -> Test | None:
    """A test that fails if the rule is broken."""
    if rule.test and tree.first_failure(rule.number, *rule.test):
        return rule.test
    for suite in rule.suites():
        if test := tree.first_failure(rule.number, suite):
            return suite, test
    return None


def report(tree: Tree, rule: Rule, test: Test | None) -> bool:
    if not test:
        print(f"MISSED  {rule.name}", flush=True)
        return False

    require_success(tree, test)
    hint = "" if test == rule.test else " (write that into rules.txt)"
    print(f"found   {rule.name}: {' '.join(test)}{hint}", flush=True)
    return True


def main(pattern: str) -> None:
    everything = read_rules()
    rules = [rule for rule in everything if re.search(pattern, rule.name)]
    if not rules:
        sys.exit(f"no rule matches {pattern}")
    tree, woven = Tree(), weave(everything)

    tree.write(woven)
    for suite in {suite for rule in rules for suite in rule.suites()}:
        tree.program(suite)
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        found = sum(pool.map(lambda rule: report(tree, rule, find_test(tree, rule)), filter(body_of, rules)))

    # Each of the others needs a build of its own.
    tests = {}
    for rule in filterfalse(body_of, rules):
        tree.write(woven | {rule.file: (ROOT / rule.file).read_text().replace(rule.old, rule.new)})
        tests[rule] = find_test(tree, rule)
    tree.write(woven)
    found += sum(report(tree, rule, test) for rule, test in tests.items())

    print(f"the tests have noticed {found} of {len(rules)} broken rules")
    sys.exit(found < len(rules))


if __name__ == "__main__":
    main(sys.argv[1] if len(sys.argv) > 1 else "")
