"""Spans with an attribute that is a nested map."""

from suites.shapes import values
from suites.shapes.conditions import AnyFieldHas, AtLeast, Equals, attribute
from suites.shapes.questions import Count, Newest
from suites.shapes.shape import Item, Shape
from suites.shapes.values import ABSENT_WORD, COMMON_WORD, RARE_ID, RARE_WORD

OPERATIONS = ("validate order", "price order", "reserve stock", "charge card", "ship order")
TIER = attribute("order", "customer", "tier")
COUNTRY = attribute("order", "customer", "address", "country")
NOTE = attribute("order", "note")


def customer(rng, number):
    address = {"country": f"country-{int(30 ** rng.random())}", "city": rng.choice(values.vocabulary()[1000:1500])}
    tier = rng.choices(("free", "silver", "gold"), (80, 15, 5))[0]
    return {"id": f"customer-{number}", "tier": tier, "address": address}


def spans(rng, timeline):
    resources = values.uniform(rng, values.pods(rng, 30))
    operations = values.uniform(rng, OPERATIONS)
    customers = values.zipf(rng, [customer(rng, number) for number in range(20_000)])
    products = values.zipf(rng, (f"sku-{number}" for number in range(5000)))
    channels = values.zipf(rng, ("web", "mobile", "partner"))
    notes = values.messages(rng)
    for time, is_rare in timeline:
        order = {
            "id": RARE_ID if is_rare else values.uuid(rng),
            "total_cents": int(rng.lognormvariate(8, 1)),
            "customer": next(customers),
            "items": [{"sku": sku, "quantity": rng.randint(1, 3)} for sku in values.take(products, rng.randint(1, 3))],
        }
        if is_rare or rng.random() < 0.3:
            order["note"] = values.with_rare_word(next(notes), is_rare)
        yield Item(time, next(resources), next(operations), {"channel": next(channels), "order": order})


QUESTIONS = [
    Newest("nested field", [Equals(TIER, "gold")]),
    Newest("id in a nested field", [Equals(attribute("order", "id"), RARE_ID)]),
    Count("filter and group by nested fields", [Equals(TIER, "gold")], by=COUNTRY),
    Count("large orders by tier, per minute", [AtLeast(attribute("order", "total_cents"), 10_000)], by=TIER, step=60),
    Count("group by a flat attribute", by=attribute("channel")),
    Count("count of a common word in any field", [AnyFieldHas(COMMON_WORD, (NOTE,))]),
    Newest("newest"),
    Newest("rare word in any field", [AnyFieldHas(RARE_WORD, (NOTE,))]),
    Newest("absent word in any field", [AnyFieldHas(ABSENT_WORD, (NOTE,))]),
]
SHAPES = [Shape("nested-spans", "spans with a nested map attribute", "traces", 300_000, spans, QUESTIONS)]
