"""Parses the fenced blocks of a guide into steps, and compares their output with the text that the guide shows."""

import re
import shlex
from dataclasses import dataclass

FENCE = re.compile(r"(\s*)(`{3,}|~{3,})(.*)")
MARKERS = {"sh": {"skip", "exit", "retry", "background"}, "text": {"skip", "excerpt", "numbers-vary"}}
FILE_MARKERS = {"skip", "file"}
# Checked by .ci/tidy.
SOURCE_MARKERS = {"copy-of", "part-of"}

TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?Z?")
IDENTIFIER = re.compile(r"\b[0-9a-f]{16,32}\b")
# Digits in names, addresses and list numbers, such as node-1, P99, 127.0.0.1:7070 and "1.", are not quantities.
QUANTITY = re.compile(r"(?<![\w.:-])\d+(\.\d+)?( ?([KMGTPE]i)?B| ?[nuµm]?s)?(?![\w.]|:\d)")


class Failure(Exception):
    """A guide is malformed, or does not behave as it says."""


@dataclass
class Block:
    location: str
    language: str
    markers: dict
    text: str = ""


@dataclass
class Step:
    """A command, a file or a skipped block, and the output shown for a command."""

    block: Block
    shown: Block | None = None


def blocks(name, markdown):
    """Yields every fenced block, including those in lists and HTML comments."""
    lines = enumerate(markdown.splitlines(), 1)
    for number, line in lines:
        opening = FENCE.fullmatch(line)
        if not opening:
            continue
        indent, fence, info = opening.groups()
        language, *words = shlex.split(info) or [""]
        block = Block(f"{name}:{number}", language, dict(word.partition("=")[::2] for word in words))
        for _, line in lines:
            if line.strip() == fence:
                break
            block.text += line.removeprefix(indent) + "\n"
        else:
            raise Failure(f"{block.location}: the block is not closed")
        yield block


def parse(name, markdown):
    """Returns the steps of a guide. Fails if a block would be neither tested nor listed as skipped."""
    steps = []
    command = None
    for block in blocks(name, markdown):
        if unknown := block.markers.keys() - MARKERS.get(block.language, FILE_MARKERS) - SOURCE_MARKERS:
            raise Failure(f"{block.location}: unknown markers: {', '.join(sorted(unknown))}")
        if block.markers.get("skip") == "":
            raise Failure(f"{block.location}: the skip marker needs a reason")
        if "skip" in block.markers or block.markers.get("file"):
            steps.append(Step(block))
            command = None
        elif block.language == "sh":
            command = Step(block)
            steps.append(command)
        elif block.language == "text" and command:
            command.shown, command = block, None
        else:
            raise Failure(f'{block.location}: not a command, its output or a file; add file=NAME or skip="REASON"')
    for step in steps:
        if "background" in step.block.markers and not step.shown:
            raise Failure(f"{step.block.location}: a background command needs output to wait for")
    return steps


def matches(shown, output):
    """Returns whether a command's output agrees with the block that the guide shows."""

    def normalize(text):
        text = IDENTIFIER.sub("<id>", TIMESTAMP.sub("<time>", " ".join(text.split())))
        return QUANTITY.sub("<quantity>", text) if "numbers-vary" in shown.markers else text

    def pattern(text):
        return ".*".join(re.escape(part.strip()) for part in normalize(text).split("..."))

    if "excerpt" in shown.markers:
        return all(re.search(pattern(line), normalize(output)) for line in shown.text.splitlines())
    return re.fullmatch(pattern(shown.text), normalize(output)) is not None
