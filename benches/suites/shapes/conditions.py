"""Defines fields and conditions. Each is evaluated on items, and translated to LogQL, TraceQL and LogsQL."""

import dataclasses
import re

from suites.shapes.shape import MAP

BODY, ATTRIBUTES, RESOURCE = "body", "attributes", "resource"
# The resource attributes of the shapes that LogQL accepts in a stream selector.
STREAM_KEYS = ("service.name", "k8s.namespace.name", "k8s.pod.name")


@dataclasses.dataclass(frozen=True)
class Field:
    # The attribute of `Item` that contains the field.
    part: str
    # The keys that lead to the value through nested maps.
    path: tuple[str, ...]

    def values(self, items):
        """Returns the value in each item, or None if it is missing."""
        values = [getattr(item, self.part) for item in items]
        for key in self.path:
            values = [value.get(key) if value else None for value in values]
        return values

    @property
    def key(self):
        return ".".join(self.path)

    @property
    def logql(self):
        return re.sub(r"\W", "_", self.key)

    @property
    def traceql(self):
        return f"{'resource' if self.part == RESOURCE else 'span'}.{self.key}"

    def victoria_name(self, shape):
        if shape.signal == "logs":
            return self.key
        return f"{'resource' if self.part == RESOURCE else 'span'}_attr:{self.key}"

    def logsql(self, shape):
        return f'"{self.victoria_name(shape)}"'


def body(*path):
    return Field(BODY, path)


def attribute(*path):
    return Field(ATTRIBUTES, path)


def resource(key):
    return Field(RESOURCE, (key,))


SERVICE = resource("service.name")


class Condition:
    """A subclass defines `select`, which filters items, and a method for each language.

    `logsql` returns None if the peer has no equivalent.
    """

    # The field that the condition tests, if there is exactly one.
    field = None
    is_stream_matcher = False

    @property
    def needs_parser(self):
        return self.field is not None and self.field.part == BODY


@dataclasses.dataclass(frozen=True)
class FieldCondition(Condition):
    # The explicit specification keeps the inherited None from becoming a default.
    field: Field = dataclasses.field()

    def select(self, items):
        pairs = zip(items, self.field.values(items))
        return [item for item, value in pairs if value is not None and self.accepts(value)]


@dataclasses.dataclass(frozen=True)
class Equals(FieldCondition):
    value: str

    @property
    def is_stream_matcher(self):
        return self.field.part == RESOURCE and self.field.key in STREAM_KEYS

    def accepts(self, value):
        return value == self.value

    def logql(self):
        return f'{"" if self.is_stream_matcher else "| "}{self.field.logql}="{self.value}"'

    def traceql(self):
        return f'{self.field.traceql}="{self.value}"'

    def logsql(self, shape):
        # All resource attributes are stream fields of VictoriaLogs, but only the service is one of VictoriaTraces.
        if self.field == SERVICE or (self.field.part == RESOURCE and shape.signal == "logs"):
            return f'{{{self.field.logsql(shape)}="{self.value}"}}'
        return f'{self.field.logsql(shape)}:="{self.value}"'


@dataclasses.dataclass(frozen=True)
class AtLeast(FieldCondition):
    number: int

    def accepts(self, value):
        return value >= self.number

    def logql(self):
        return f"| {self.field.logql} >= {self.number}"

    def traceql(self):
        return f"{self.field.traceql} >= {self.number}"

    def logsql(self, shape):
        return f"{self.field.logsql(shape)}:>={self.number}"


@dataclasses.dataclass(frozen=True)
class Exists(FieldCondition):
    def accepts(self, value):
        return True

    def logql(self):
        return f'| {self.field.logql}!=""'

    def traceql(self):
        return f"{self.field.traceql} != nil"

    def logsql(self, shape):
        return f"{self.field.logsql(shape)}:*"


@dataclasses.dataclass(frozen=True)
class FieldHas(FieldCondition):
    """Matches a word in a string without line breaks."""

    word: str

    def accepts(self, value):
        return self.word in value

    def logql(self):
        return f'| {self.field.logql}=~".*{self.word}.*"'

    def traceql(self):
        return f'{self.field.traceql}=~".*{self.word}.*"'

    def logsql(self, shape):
        return f'{self.field.logsql(shape)}:"{self.word}"'


@dataclasses.dataclass(frozen=True)
class LineHas(Condition):
    """Matches a word in the body of a log record. No attribute may have the word if the body is a map."""

    word: str

    def select(self, items):
        word = self.word.encode()
        return [item for item in items if word in item.encoded_body]

    def logql(self):
        return f'|= "{self.word}"'

    def logsql(self, shape):
        # VictoriaLogs stores a map as fields, without a message.
        return f'{"*:" if shape.body_form == MAP else ""}"{self.word}"'


@dataclasses.dataclass(frozen=True)
class AnyFieldHas(Condition):
    """Matches a word in a body, a span name or an attribute."""

    word: str
    # The tested VictoriaTraces cannot search all fields. It searches these, which must be all that can have the word.
    span_fields: tuple[Field, ...] = ()

    def select(self, items):
        word = self.word.encode()
        return [item for item in items if word in item.encoded_body or word in item.encoded_attributes]

    def logql(self):
        return f"| {self.traceql()}"

    def traceql(self):
        return f'contains("{self.word}")'

    def logsql(self, shape):
        if shape.signal == "logs":
            return f'*:"{self.word}"'
        filters = [FieldHas(field, self.word).logsql(shape) for field in self.span_fields]
        return f"({' or '.join(filters)})" if filters else None
