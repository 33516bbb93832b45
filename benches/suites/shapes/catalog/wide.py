"""Wide events with 120 of 400 keys: a group of keys that all have, and the groups of some components."""

from suites.shapes import values
from suites.shapes.conditions import AnyFieldHas, AtLeast, Equals, LineHas, attribute, body
from suites.shapes.questions import Count, Newest
from suites.shapes.shape import JSON_LINE, AttributeGroup, Item, Shape
from suites.shapes.values import ABSENT_WORD, COMMON_WORD, RARE_ID, RARE_WORD

COMPONENTS = 78
COMPONENTS_PER_EVENT = 22
KEYS_PER_COMPONENT = 5
STATES_PER_COMPONENT = 2000
ROUTE = attribute("http.route")
STATUS = attribute("http.response.status_code")
TENANT = attribute("tenant.id")
USER = attribute("user.id")
REQUEST_ID = attribute("request.id")
NOTE = attribute("request.note")


def column(rng):
    """Returns the endless values of a key, with a random type and cardinality."""
    kind = rng.choices(("label", "count", "flag", "duration", "id"), (45, 25, 15, 10, 5))[0]
    if kind == "label":
        return values.zipf(rng, rng.sample(values.vocabulary(), rng.choice((3, 5, 10, 30, 100))))
    if kind == "count":
        return values.zipf(rng, range(rng.choice((5, 50, 500))))
    if kind == "flag":
        return values.zipf(rng, (False, True))
    if kind == "duration":
        return values.uniform(rng, [round(rng.lognormvariate(2, 1), 1) for _ in range(2000)])
    return values.zipf(rng, [rng.randbytes(8).hex() for _ in range(3000)])


def rows(columns):
    """Returns an endless iterator of dictionaries that have a value from each column."""
    return (dict(zip(columns, row)) for row in zip(*columns.values()))


def component_states(rng, keys):
    """Returns an endless iterator of the attributes of a component. Drawing each value would take twice as long."""
    states = values.take(rows({key: column(rng) for key in keys}), STATES_PER_COMPONENT)
    return values.uniform(rng, list(map(AttributeGroup, states)))


def shared_columns(rng):
    return {
        ROUTE.key: values.zipf(rng, (f"/api/{word}" for word in values.vocabulary()[400:460])),
        STATUS.key: values.uniform(rng, [200] * 90 + [201, 204, 302, 304, 400, 401, 404, 404, 500, 503]),
        TENANT.key: values.zipf(rng, (f"tenant-{number}" for number in range(200))),
        USER.key: values.zipf(rng, (f"user-{number}" for number in range(20_000))),
        NOTE.key: values.messages(rng),
        "http.request.method": values.zipf(rng, ("GET", "POST", "PUT", "DELETE")),
        "http.response.body.size": values.uniform(rng, range(200, 20_000)),
        "client.address": values.zipf(rng, [values.ip_address(rng) for _ in range(10_000)]),
        "client.region": values.zipf(rng, (f"region-{number}" for number in range(12))),
    }


def events(rng, timeline):
    resources = values.uniform(rng, values.pods(rng, 30))
    shared = rows(shared_columns(rng))
    names = iter(values.vocabulary()[2000:])
    components = [
        component_states(rng, [f"{component}.{name}" for name in values.take(names, KEYS_PER_COMPONENT)])
        for component in values.vocabulary()[1000 : 1000 + COMPONENTS]
    ]
    for time, is_rare in timeline:
        groups = [next(components[index]) for index in sorted(rng.sample(range(COMPONENTS), COMPONENTS_PER_EVENT))]
        attributes = next(shared)
        attributes[REQUEST_ID.key] = RARE_ID if is_rare else values.uuid(rng)
        attributes[NOTE.key] = values.with_rare_word(attributes[NOTE.key], is_rare)
        name = f"{attributes['http.request.method']} {attributes[ROUTE.key]}"
        yield Item(time, next(resources), name, attributes, groups)


def lines(rng, timeline):
    """Yields the same events with all keys in their bodies."""
    for item in events(rng, timeline):
        for group in item.groups:
            item.attributes |= group.attributes
        yield Item(item.time_unix_nano, item.resource, item.attributes)


QUESTIONS = [
    Newest("absent word in any field", [AnyFieldHas(ABSENT_WORD)]),
    Newest("rare word in any field", [AnyFieldHas(RARE_WORD)]),
    Count("count of a common word in any field", [AnyFieldHas(COMMON_WORD)]),
    Count("filter and group", [Equals(TENANT, "tenant-3")], by=ROUTE),
    Count("failures by route, per minute", [AtLeast(STATUS, 500)], by=ROUTE, step=60),
    Count("top users", by=USER, top=10),
    Newest("newest"),
    Newest("id in a field", [Equals(REQUEST_ID, RARE_ID)]),
]
LINE_QUESTIONS = [
    Newest("rare word", [LineHas(RARE_WORD)]),
    Count("count of a common word", [LineHas(COMMON_WORD)]),
    Count("filter and group", [Equals(body(TENANT.key), "tenant-3")], by=body(ROUTE.key)),
    Count("failures by route, per minute", [AtLeast(body(STATUS.key), 500)], by=body(ROUTE.key), step=60),
    Newest("newest"),
    Newest("id in a field", [Equals(body(REQUEST_ID.key), RARE_ID)]),
]
SHAPES = [
    Shape("wide-logs", "log records with 120 of 400 keys", "logs", 200_000, events, QUESTIONS),
    Shape("wide-spans", "spans with 120 of 400 keys", "traces", 200_000, events, QUESTIONS),
    Shape("wide-json", "JSON lines with 120 of 400 keys", "logs", 100_000, lines, LINE_QUESTIONS, JSON_LINE),
]
