"""A shape whose schema is drawn from the seed, for finding the cases that the other shapes miss."""

import dataclasses
import itertools
import random

from suites.shapes import values
from suites.shapes.conditions import ATTRIBUTES, BODY, SERVICE, AnyFieldHas, AtLeast, Equals, Exists, Field, FieldHas
from suites.shapes.questions import Count, Newest
from suites.shapes.shape import JSON_LINE, MAP, TEXT, Item, Shape
from suites.shapes.values import ABSENT_WORD, COMMON_WORD, RARE_ID, RARE_WORD

# The number of items is the largest that stays within these limits.
ITEMS_MAX = 300_000
VALUES_MAX = 4_000_000
BYTES_MAX = 400_000_000
# The relative frequency of each kind of key.
KINDS = {"label": 40, "integer": 20, "float": 10, "boolean": 10, "id": 5, "text": 10, "array": 5}
# The approximate size of an encoded key with a short value.
PAIR_BYTES = 35
PROSE_WORDS = 1_000_000


def log_uniform(rng, low, high):
    return round(low * (high / low) ** rng.random())


@dataclasses.dataclass(frozen=True)
class Key:
    field: Field
    kind: str
    # Ids are unique regardless of this.
    cardinality: int
    # The length of a text.
    size: int

    def label(self, rank):
        return f"{self.field.path[-1][:4]}-{rank}"

    def draw(self, rng, prose):
        """Returns a value. Small ranks are the most frequent, approximately as in Zipf's law."""
        rank = int((self.cardinality + 1) ** rng.random())
        match self.kind:
            case "label":
                return self.label(rank)
            case "integer":
                return rank
            case "float":
                return rank * 0.37
            case "boolean":
                return rank % 2 == 0
            case "id":
                return values.uuid(rng)
            case "array":
                return tuple(map(self.label, range(rank, rank + 1 + rank % 4)))
        start = (rank * 7919 + self.cardinality) * 104_729 % (len(prose) - self.size)
        return prose[start : start + self.size]


class Schema:
    """The keys of a shape. Every item has the required ones, and a sample of the optional ones."""

    def __init__(self, rng):
        self.signal, self.body_form = rng.choice(
            [("logs", TEXT), ("logs", MAP), ("logs", JSON_LINE), ("traces", TEXT), ("traces", TEXT)]
        )
        self.part = ATTRIBUTES if self.body_form == TEXT else BODY
        self.depth = rng.randint(1, 5)
        self.branches = rng.sample(values.vocabulary()[1000:2000], log_uniform(rng, 2, 12))
        self.text_size_max = log_uniform(rng, 40, 20_000)
        self.cardinality_max = log_uniform(rng, 100, 1_000_000)
        self.resources = log_uniform(rng, 1, 30_000)
        self.is_skewed = rng.random() < 0.5
        self.is_ordered = rng.random() < 0.5
        self.names = iter(rng.sample(values.vocabulary()[2000:], 25_000))

        self.filter = self.key(rng, "label", log_uniform(rng, 3, 1000))
        self.group = self.key(rng, "label", log_uniform(rng, 3, 300))
        self.entity = self.key(rng, "label", log_uniform(rng, 1000, 50_000))
        self.number = self.key(rng, "integer", 1000)
        self.id = self.key(rng, "id")
        self.text = self.key(rng, "text")
        self.required = [self.filter, self.group, self.entity, self.number, self.id, self.text]
        # The only optional key that questions use. It is the most frequent one if the frequencies are skewed.
        self.sparse = self.key(rng, "label", log_uniform(rng, 3, 300))
        kinds = rng.choices(list(KINDS), list(KINDS.values()), k=log_uniform(rng, 5, 20_000))
        self.optional = [self.sparse, *(self.key(rng, kind) for kind in kinds)]
        self.draws_per_item = log_uniform(rng, 1, min(len(self.optional), 200))

    def key(self, rng, kind, cardinality=None):
        path = (*rng.choices(self.branches, k=rng.randrange(self.depth)), next(self.names))
        size = log_uniform(rng, 20, self.text_size_max) if kind == "text" else 0
        return Key(Field(self.part, path), kind, cardinality or log_uniform(rng, 2, self.cardinality_max), size)

    def count(self):
        pairs = len(self.required) + self.draws_per_item
        weights = [1 / rank if self.is_skewed else 1 for rank in range(1, len(self.optional) + 1)]
        optional_size = sum(key.size * weight for key, weight in zip(self.optional, weights)) / sum(weights)
        size = pairs * PAIR_BYTES + self.text.size + optional_size * self.draws_per_item
        # Each level of nesting costs about as much to generate as a value.
        return int(min(ITEMS_MAX, VALUES_MAX / pairs / (1 + self.depth) * 2, BYTES_MAX / size))

    def describe(self):
        place = {"traces": "span attributes", "logs": "log attributes"}[self.signal]
        return (
            f"{place if self.part == ATTRIBUTES else f'log bodies ({self.body_form})'} of depth {self.depth},"
            f" with {len(self.required)} required keys and up to {self.draws_per_item} of {len(self.optional):,} others"
            f" ({'skewed' if self.is_skewed else 'uniform'}, in {'fixed' if self.is_ordered else 'random'} order),"
            f" texts of up to {self.text_size_max:,} bytes, up to {self.cardinality_max:,} values per key,"
            f" and {self.resources:,} resources"
        )

    def items(self, rng, timeline):
        vocabulary = values.vocabulary()
        prose = values.phrase(values.zipf(rng, vocabulary), PROSE_WORDS)
        resources = values.zipf(rng, values.pods(rng, self.resources))
        names = values.zipf(rng, vocabulary[500:550])
        indexes = (values.zipf if self.is_skewed else values.uniform)(rng, range(len(self.optional)))
        for time, is_rare in timeline:
            chosen = dict.fromkeys(values.take(indexes, self.draws_per_item))
            optional = map(self.optional.__getitem__, sorted(chosen) if self.is_ordered else chosen)
            root = {}
            for key in itertools.chain(self.required, optional):
                value = RARE_ID if is_rare and key is self.id else key.draw(rng, prose)
                if key is self.text:
                    value = values.with_rare_word(f"{value} {COMMON_WORD}" if rng.random() < 0.1 else value, is_rare)
                insert(root, key.field.path, value)
            if self.part == BODY:
                yield Item(time, next(resources), root)
            else:
                yield Item(time, next(resources), next(names), root)

    def questions(self):
        selected = Equals(self.filter.field, self.filter.label(2))
        text = self.text.field
        return [
            Count("filter and group", [selected], by=self.group.field),
            Count("compare and group, per minute", [AtLeast(self.number.field, 500)], by=self.group.field, step=60),
            Count("group by an optional field", [Exists(self.sparse.field)], by=self.sparse.field),
            Count("top values of a field", by=self.entity.field, top=10),
            Count("count by service", by=SERVICE),
            Count("count of a common word in a field", [FieldHas(text, COMMON_WORD)]),
            Newest("newest"),
            Newest("newest with a value", [selected]),
            Newest("id in a field", [Equals(self.id.field, RARE_ID)]),
            Newest("rare word in any field", [AnyFieldHas(RARE_WORD, (text,))]),
            Newest("absent word in any field", [AnyFieldHas(ABSENT_WORD, (text,))]),
        ]


def insert(root, path, value):
    for key in path[:-1]:
        root = root.setdefault(key, {})
    root[path[-1]] = value


def shape(seed):
    schema = Schema(random.Random(f"schema {seed}"))
    questions = schema.questions()
    return Shape("random", schema.describe(), schema.signal, schema.count(), schema.items, questions, schema.body_form)
