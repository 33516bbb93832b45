"""Runs the commands in docs/guides against real processes, and checks the output that the guides show."""

import argparse
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

from steps import Failure, blocks, matches, parse
from terminal import REPOSITORY, Terminal

GUIDES = REPOSITORY / "docs/guides"
# A guide that uses the cluster of another guide runs after it, in the same shell.
CONTINUES = {"sizing": "getting-started", "upgrading": "deploying"}
EXCLUDED = {"kubernetes": "needs a cluster; see .ci/kubernetes", "systemd": "needs systemd; see .ci/systemd"}
CONCURRENT_SHELLS = 2
POLL_SECONDS = 0.5


def read(guide):
    return f"docs/guides/{guide}.md", (GUIDES / f"{guide}.md").read_text(encoding="utf-8")


def run_command(step, terminal, timeout_seconds):
    """Fails unless the command has the expected exit status and output."""
    markers = step.block.markers
    expected = int(markers.get("exit", 0))
    deadline = time.monotonic() + timeout_seconds
    status = terminal.run(step.block.text, timeout_seconds, background="background" in markers)
    while status != expected or (step.shown and not matches(step.shown, terminal.output())):
        if not markers.keys() & {"retry", "background"} or time.monotonic() > deadline:
            raise Failure("the output differs" if status == expected else f"exit status {status}, expected {expected}")
        time.sleep(POLL_SECONDS)
        if "retry" in markers:
            status = terminal.run(step.block.text, timeout_seconds)


def describe(step, terminal):
    sections = {"commands": step.block.text, "shown": step.shown and step.shown.text, "output": terminal.output()}
    for log in sorted(terminal.directory.glob("*.log")):
        sections[f"end of {log.name}"] = "\n".join(log.read_text(errors="replace").splitlines()[-10:])
    return "".join(f"\n--- {title}\n{text.rstrip()}" for title, text in sections.items() if text)


def run_steps(steps, terminal, timeout_seconds, verbose=False):
    for step in steps:
        block = step.block
        if "file" in block.markers:
            terminal.write(block.markers["file"], block.text)
        elif "skip" not in block.markers:
            try:
                run_command(step, terminal, timeout_seconds)
            except Failure as failure:
                raise Failure(f"{block.location}: {failure}{describe(step, terminal)}") from None
            if verbose:
                print(f"--- {block.location}\n{terminal.output()}".rstrip())


def run_sequence(guides, terminal, options):
    """Runs guides one after another, prints their results, and returns whether all passed."""
    for guide in guides:
        start = time.monotonic()
        try:
            steps = parse(*read(guide))
            run_steps(steps, terminal, options.timeout, options.verbose)
        except Failure as failure:
            print(f"FAIL {failure}")
            return False
        skipped = [step.block for step in steps if "skip" in step.block.markers]
        outputs = sum(step.shown is not None for step in steps)
        summary = f"{len(steps) - len(skipped)} steps, {outputs} outputs checked, {time.monotonic() - start:.0f} s"
        reasons = "".join(f"\n   not run: {block.location}: {block.markers['skip']}" for block in skipped)
        print(f"ok {guide}: {summary}{reasons}")
    return True


def run_sequences(sequences, options):
    """Runs each sequence in its own shell. On an interrupt, closing the shells ends the threads."""
    with ThreadPoolExecutor(CONCURRENT_SHELLS) as pool, ExitStack() as cleanup:
        results = []
        for guides in sequences:
            directory = cleanup.enter_context(TemporaryDirectory(prefix="oteld-guides-", ignore_cleanup_errors=True))
            terminal = cleanup.enter_context(closing(Terminal(Path(directory), options.binaries.resolve())))
            results.append(pool.submit(run_sequence, guides, terminal, options))
            results[-1].add_done_callback(lambda _, terminal=terminal: terminal.close())
        return [result.result() for result in results]


def main():
    known = sorted(path.stem for path in GUIDES.glob("*.md"))
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("guides", nargs="*", default=known, help="run only these guides, such as `sending`")
    parser.add_argument("--binaries", type=Path, required=True, help="use oteld and otelctl from this directory")
    parser.add_argument("--timeout", type=int, default=300, help="allow each block this many seconds")
    parser.add_argument("--verbose", action="store_true", help="print the output of each block")
    options = parser.parse_args()
    if unknown := sorted(set(options.guides) - set(known)):
        parser.error(f"unknown guide {unknown[0]}; choose from {', '.join(known)}")
    # Unwind, so that the shell's processes are killed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))

    sequences = []
    for first in sorted({CONTINUES.get(guide, guide) for guide in options.guides}):
        if first in EXCLUDED:
            print(f"not run: {first}, {len(list(blocks(*read(first))))} blocks: {EXCLUDED[first]}")
        else:
            sequences.append([first, *(guide for guide in options.guides if CONTINUES.get(guide) == first)])
    return 0 if all(run_sequences(sequences, options)) else 1


if __name__ == "__main__":
    sys.exit(main())
