"""Generates the requests of a shape and the true answers to its questions, and keeps them in a directory."""

import collections
import dataclasses
import gc
import json
import random
import sys
import time
import zlib

from harness.server import BenchmarkError
from suites.shapes import otlp
from suites.shapes.shape import SECONDS, Timeline

ITEMS_MIN = 100
# Queries extend this far beyond the last item, because VictoriaTraces selects spans by their end.
MARGIN_SECONDS = 60


@dataclasses.dataclass(frozen=True)
class Dataset:
    """The parameters that all shapes share. Times are in seconds since the Unix epoch, and bound the queries."""

    start: int
    scale: float = 1.0
    seed: int = 1

    @property
    def seconds(self):
        return SECONDS + MARGIN_SECONDS

    @property
    def end(self):
        return self.start + self.seconds


class Corpus:
    """The requests of one shape. Generates them, unless the directory has them and an answer to each question."""

    def __init__(self, shape, dataset, directory):
        self.shape = shape
        self.dataset = dataset
        self.requests_file = directory / "requests"
        record_file = directory / "requests.json"
        earlier = json.loads(record_file.read_text()) if record_file.exists() else None
        self.record = earlier
        if earlier and self.requests_file.exists() and earlier["answers"].keys() >= set(map(repr, shape.questions)):
            return
        directory.mkdir(parents=True, exist_ok=True)
        temporary = directory / "requests.tmp"
        self.record = self.generate(temporary)
        if earlier and earlier["checksum"] != self.record["checksum"]:
            raise BenchmarkError(f"cannot reuse {directory}: the data of the shape has changed; delete the directory")
        temporary.rename(self.requests_file)
        record_file.write_text(json.dumps(self.record, indent=1))

    def generate(self, path):
        """Writes each request after its length, and returns a description of the data."""
        begun = time.process_time()
        shape, dataset = self.shape, self.dataset
        timeline = Timeline(dataset.start * 10**9, max(ITEMS_MIN, round(shape.count * dataset.scale)))
        counters = [(question, collections.Counter()) for question in shape.questions]
        record = {"items": 0, "bytes": 0, "checksum": 0}
        # Items have no reference cycles, and the collector would repeatedly traverse the encoder's caches.
        gc.disable()
        with open(path, "wb") as file:
            for body, items in otlp.requests(shape, shape.items(random.Random(dataset.seed), timeline), dataset.seed):
                file.writelines((len(body).to_bytes(4), body))
                record["items"] += len(items)
                record["bytes"] += len(body)
                record["checksum"] = zlib.crc32(body, record["checksum"])
                for question, counter in counters:
                    question.observe(counter, items)
        gc.enable()
        print(f"{shape.name}: generated in {time.process_time() - begun:.1f} s of CPU", file=sys.stderr)
        return record | {"answers": {repr(question): question.answer(counter, shape) for question, counter in counters}}

    def send(self, server):
        with open(self.requests_file, "rb") as file:
            while length := file.read(4):
                server.send(self.shape.signal, file.read(int.from_bytes(length)))

    def query(self, question):
        query = question.query(self.shape, self.dataset)
        return dataclasses.replace(query, expected=self.record["answers"][repr(question)])
