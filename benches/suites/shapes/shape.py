"""Defines a shape of data: its items, and the function that generates them."""

import dataclasses
import random
import typing
from collections.abc import Callable, Iterator, Sequence

# The forms of a log body. An item of the last two has a dictionary, which `JSON_LINE` sends as a string.
TEXT, MAP, JSON_LINE = "text", "map", "JSON line"
SECONDS = 3600
SPANS_PER_TRACE = 4
RARE_ITEMS = 5


@dataclasses.dataclass(slots=True)
class AttributeGroup:
    """Attributes that many items of one shape share. They are encoded once, and a `Field` cannot name them."""

    attributes: dict
    encoded: bytes = b""


@dataclasses.dataclass(slots=True)
class Item:
    """A log record, a span or a point of an exponential histogram.

    A value is a string, a boolean, a number, a tuple of such values, or a dictionary. A list is an array that can also
    contain dictionaries. The values of a resource are neither lists nor dictionaries.
    """

    time_unix_nano: int
    resource: dict
    # The body of a log record, the name of a span, or a `Histogram`.
    body: typing.Any
    attributes: dict = dataclasses.field(default_factory=dict)
    # Further attributes of a log record or a span.
    groups: Sequence[AttributeGroup] = ()
    # The encoder sets the remaining fields.
    trace_id: bytes = b""
    encoded_body: bytes = b""
    encoded_attributes: bytes = b""


class Histogram(typing.NamedTuple):
    """A cumulative exponential histogram of positive values, in seconds."""

    name: str
    start_unix_nano: int
    scale: int
    offset: int
    counts: list[int]
    sum: float

    def bound(self, bucket):
        """Returns the lower bound of a bucket. A fraction interpolates."""
        return 2 ** ((self.offset + bucket) / 2**self.scale)


@dataclasses.dataclass(frozen=True)
class Timeline:
    """The times of `count` items, which fill the hour from `start_unix_nano`."""

    start_unix_nano: int
    count: int

    def __iter__(self):
        """Yields distinct, ascending times, each with whether its item is one of the few that get the rare values."""
        jitter = random.Random(0).random
        spacing = SECONDS * 10**9 // self.count
        rare = {self.count * (2 * number + 1) // (2 * RARE_ITEMS) for number in range(RARE_ITEMS)}
        for index in range(self.count):
            yield self.start_unix_nano + index * spacing + 1 + int(jitter() * (spacing - 1)), index in rare


@dataclasses.dataclass(frozen=True)
class Shape:
    name: str
    description: str
    signal: str
    # The number of items at full size.
    count: int
    # Yields the items in the order of their times, using no other source of randomness than its argument.
    items: Callable[[random.Random, Timeline], Iterator[Item]]
    # Instances of the classes in questions.py and quantiles.py.
    questions: list
    body_form: str = TEXT
