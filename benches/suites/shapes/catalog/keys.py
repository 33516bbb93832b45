"""Log records whose attribute keys come from a very large set, as when an application puts ids into keys."""

from suites.shapes import values
from suites.shapes.conditions import AnyFieldHas, Equals, Exists, LineHas, attribute
from suites.shapes.questions import Count, Newest
from suites.shapes.shape import Item, Shape
from suites.shapes.values import ABSENT_WORD, COMMON_WORD, RARE_WORD

KEYS = 50_000
KEYS_PER_RECORD = 3
REGION = attribute("region")
RARE_KEY = attribute("experiment.123.variant")


def records(rng, timeline):
    resources = values.uniform(rng, values.pods(rng, 30))
    messages = values.messages(rng)
    regions = values.zipf(rng, (f"region-{number}" for number in range(12)))
    tenants = values.zipf(rng, (f"tenant-{number}" for number in range(200)))
    keys = values.uniform(rng, [f"experiment.{number}.variant" for number in range(KEYS)])
    variants = values.zipf(rng, ("control", "treatment", "holdout", "excluded"))
    for time, is_rare in timeline:
        attributes = {"region": next(regions), "tenant": next(tenants)}
        attributes.update(zip(values.take(keys, KEYS_PER_RECORD), variants))
        if is_rare:
            attributes[RARE_KEY.key] = RARE_WORD
        yield Item(time, next(resources), next(messages), attributes)


QUESTIONS = [
    Count("group by a key that all have", by=REGION),
    Count("filter and group", [Equals(attribute("tenant"), "tenant-3")], by=REGION),
    Count("group by a rare key", [Exists(RARE_KEY)], by=RARE_KEY),
    Count("count of a common word", [LineHas(COMMON_WORD)]),
    Newest("newest"),
    Newest("rare key", [Exists(RARE_KEY)]),
    Newest("rare word in any field", [AnyFieldHas(RARE_WORD)]),
    Newest("absent word in any field", [AnyFieldHas(ABSENT_WORD)]),
]
SHAPES = [Shape("many-keys", "log records with 3 of 50,000 keys each", "logs", 300_000, records, QUESTIONS)]
