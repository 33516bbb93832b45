"""Audit events of a Kubernetes API server: nested maps with optional parts and arrays."""

import functools
import random
import time

from suites.shapes import values
from suites.shapes.conditions import AnyFieldHas, AtLeast, Equals, LineHas, body
from suites.shapes.questions import Count, Newest
from suites.shapes.shape import JSON_LINE, MAP, Item, Shape
from suites.shapes.values import ABSENT_WORD, COMMON_WORD, RARE_ID, RARE_WORD

READS = ("get", "list", "watch")
VERBS = ("get", "list", "update", "watch", "patch", "create", "delete")
# The API group of each resource.
GROUPS = {
    **dict.fromkeys(("pods", "configmaps", "secrets", "endpoints", "events", "services", "serviceaccounts"), ""),
    **dict.fromkeys(("deployments", "replicasets", "statefulsets"), "apps"),
    **dict.fromkeys(("jobs", "cronjobs"), "batch"),
    "leases": "coordination.k8s.io",
}
FAILURES = ((404, "NotFound"), (409, "Conflict"), (403, "Forbidden"), (500, "InternalError"))


@functools.lru_cache(maxsize=4)
def second_text(seconds):
    return time.strftime("%FT%T", time.gmtime(seconds))


def timestamp(time_unix_nano):
    return f"{second_text(time_unix_nano // 10**9)}.{time_unix_nano // 1000 % 10**6:06}Z"


def client(rng, number):
    """Returns the fields that are the same in all events of one user."""
    name = values.vocabulary()[1000 + number]
    namespace = f"team-{number % 40}"
    user = {
        "username": f"system:serviceaccount:{namespace}:{name}",
        "uid": values.uuid(rng),
        "groups": ("system:serviceaccounts", f"system:serviceaccounts:{namespace}", "system:authenticated"),
    }
    if number % 3 == 0:
        user["extra"] = {"pod-name": (f"{name}-{rng.randbytes(5).hex()}",), "pod-uid": (values.uuid(rng),)}
    return {
        "user": user,
        "sourceIPs": (values.ip_address(rng),),
        "userAgent": f"{name}/v1.{28 + number % 5}.{number % 7} (linux/amd64) kubernetes/{rng.randbytes(4).hex()}",
        "annotations": {
            "authorization.k8s.io/decision": "allow",
            "authorization.k8s.io/reason": f'RBAC: allowed by RoleBinding "{name}" of Role "{name}" in "{namespace}"',
        },
    }


def object_reference(rng):
    resource = rng.choice(list(GROUPS))
    name = f"{rng.choice(values.vocabulary()[:500])}-{rng.randbytes(3).hex()}"
    reference = {"resource": resource, "namespace": f"team-{rng.randrange(40)}", "name": name, "apiVersion": "v1"}
    return reference | ({"apiGroup": GROUPS[resource]} if GROUPS[resource] else {})


def request_uri(reference, verb):
    prefix = f"/apis/{reference['apiGroup']}" if "apiGroup" in reference else "/api"
    suffix = {"list": "?limit=500", "watch": f"?watch=true&{COMMON_WORD}=5m"}.get(verb, f"/{reference['name']}")
    return f"{prefix}/v1/namespaces/{reference['namespace']}/{reference['resource']}{suffix}"


def failure(code, reason, reference, is_rare):
    message = values.with_rare_word(f'{reference["resource"]} "{reference["name"]}": {reason}', is_rare)
    details = {"name": reference["name"], "kind": reference["resource"]}
    return {"status": "Failure", "message": message, "reason": reason, "details": details, "code": code}


def request_object(rng, reference):
    metadata = {
        "name": reference["name"],
        "resourceVersion": str(rng.randrange(10**8, 10**9)),
        "labels": {"app": reference["name"].partition("-")[0], "team": reference["namespace"]},
    }
    containers = [{"name": "main", "image": f"registry.example/{metadata['labels']['app']}:1.{rng.randrange(9)}"}]
    return {"metadata": metadata, "spec": {"replicas": rng.randint(1, 5), "containers": containers}}


def events(rng, timeline):
    resources = values.uniform(rng, values.pods(rng, 3, ["kube-apiserver"]))
    clients = values.zipf(rng, [client(rng, number) for number in range(300)])
    references = values.zipf(rng, [object_reference(rng) for _ in range(5000)])
    verbs = values.zipf(rng, VERBS)
    failures = values.zipf(rng, FAILURES)
    for time_unix_nano, is_rare in timeline:
        verb, reference = next(verbs), next(references)
        has_request = verb not in READS and rng.random() < 0.2
        has_failed = is_rare or rng.random() < 0.05
        event = {
            "kind": "Event",
            "apiVersion": "audit.k8s.io/v1",
            "level": "Request" if has_request else "Metadata",
            "auditID": RARE_ID if is_rare else values.uuid(rng),
            "stage": "ResponseStarted" if verb == "watch" else "ResponseComplete",
            "requestURI": request_uri(reference, verb),
            "verb": verb,
            **next(clients),
            "objectRef": reference,
            "responseStatus": failure(*next(failures), reference, is_rare) if has_failed else {"code": 200},
            "requestReceivedTimestamp": timestamp(time_unix_nano - int(rng.expovariate(1e-7))),
            "stageTimestamp": timestamp(time_unix_nano),
        }
        if has_request:
            event["requestObject"] = request_object(rng, reference)
        yield Item(time_unix_nano, next(resources), event, {"log.file.name": "audit.log"})


def shuffled(value, sort_key):
    if type(value) is list:
        return [shuffled(element, sort_key) for element in value]
    pairs = sorted(value.items(), key=sort_key)
    return {key: shuffled(child, sort_key) if type(child) in (dict, list) else child for key, child in pairs}


def shuffled_events(rng, timeline):
    """Yields the same events with each map in a random order, as the JSON parser of the Collector produces them."""
    order = random.Random(0).random
    for item in events(rng, timeline):
        item.body = shuffled(item.body, lambda _: order())
        yield item


USER = body("user", "username")
QUESTIONS = [
    Count("filter and group by nested fields", [Equals(body("objectRef", "resource"), "secrets")], by=USER),
    Count("failures by namespace", [AtLeast(body("responseStatus", "code"), 400)], by=body("objectRef", "namespace")),
    Count("group by verb, per minute", by=body("verb"), step=60),
    Count("count of a common word", [LineHas(COMMON_WORD)]),
    Newest("newest"),
    Newest("id in a field", [Equals(body("auditID"), RARE_ID)]),
    Newest("rare word", [LineHas(RARE_WORD)]),
    Newest("absent word in any field", [AnyFieldHas(ABSENT_WORD)]),
]
COUNT = 300_000
SHAPES = [
    Shape("audit-map", "audit events whose body is a map", "logs", COUNT, events, QUESTIONS, MAP),
    Shape("audit-shuffled", "audit events with keys in random order", "logs", COUNT, shuffled_events, QUESTIONS, MAP),
    Shape("audit-json", "audit events as JSON lines", "logs", COUNT, events, QUESTIONS, JSON_LINE),
    Shape("shuffled-json", "JSON lines in random key order", "logs", COUNT, shuffled_events, QUESTIONS, JSON_LINE),
]
