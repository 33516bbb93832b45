"""Tests that the runner rejects guides that are wrong."""

import tempfile
import unittest
from contextlib import closing
from pathlib import Path

from run import run_steps
from steps import Failure, parse
from terminal import Terminal


def follow(*blocks, timeout_seconds=60):
    """Runs a guide. Each block is its info string, a newline and its content."""
    steps = parse("guide.md", "".join(f"```{block}\n```\n" for block in blocks))
    with tempfile.TemporaryDirectory() as directory, closing(Terminal(Path(directory), Path(directory))) as terminal:
        run_steps(steps, terminal, timeout_seconds)


class Runner(unittest.TestCase):
    def rejects(self, reason, *blocks, **options):
        with self.subTest(blocks), self.assertRaisesRegex(Failure, reason):
            follow(*blocks, **options)

    def test_a_failure_anywhere_in_a_block_fails_the_guide(self):
        for commands in ["false", "false | cat", "a=$(false)", "f() { false; true; }; f", "for a in 1; do false; done"]:
            self.rejects("exit status 1", f"sh\n{commands}\ntrue")
        self.rejects("exit status 0, expected 1", "sh exit=1\ntrue")
        self.rejects("exit status 1", "sh exit=1\nfalse", "sh\nfalse\ntrue")

    def test_other_output_fails_the_guide(self):
        command = "sh\necho node-1 active 3.5 KiB"
        for shown in ["\nnode-1 active", "\n... 4 KiB", " excerpt\nactive\ndown", " numbers-vary\nnode-2 ..."]:
            self.rejects("output differs", command, f"text{shown}")
        for shown in ["\nnode-1 ... KiB", " excerpt\nactive", " numbers-vary\nnode-1   active 12 B"]:
            follow(command, f"text{shown}")

    def test_a_block_is_tested_or_has_a_reason(self):
        self.rejects("not a command", "yaml\na: b")
        self.rejects("not a command", 'sh skip="needs Docker"\ntrue', "text\noutput")
        self.rejects("needs a reason", "sh skip\ntrue")
        self.rejects("unknown markers", "sh rerty\ntrue")

    def test_waiting_ends_with_the_condition_or_the_timeout(self):
        follow("sh retry\necho $((++attempts))", "text\n2")
        self.rejects("guide.md:1", "sh retry\nfalse", timeout_seconds=0.2)
        self.rejects("guide.md:1", "sh background\ntrue", "text\nready", timeout_seconds=0.2)
        self.rejects("did not finish", "sh\nsleep 600", timeout_seconds=0.2)

    def test_ports_are_mapped_in_files_and_restored_in_output(self):
        follow("yaml file=a\nhost:8081", 'sh\n[ "$(cut -d: -f2 a)" != 8081 ]\ncat a', "text\nhost:8081")


if __name__ == "__main__":
    unittest.main()
