"""The logs of short-lived pods, such as those of batch jobs: many resources with few lines each."""

from suites.shapes import values
from suites.shapes.conditions import SERVICE, AnyFieldHas, Equals, LineHas, resource
from suites.shapes.questions import Count, Newest
from suites.shapes.shape import Item, Shape
from suites.shapes.values import ABSENT_WORD, COMMON_WORD, RARE_WORD

PODS = 50_000
LINES_PER_POD = 10
# A pod starts when the running pods have fewer lines than this left to write.
PENDING_LINES_MIN = 500
NODES = 200
NODE = resource("k8s.node.name")
POD = resource("k8s.pod.name")
RARE_POD = "job-0-29000000-rare"


def pod(rng, job):
    run = f"job-{job}-{rng.randrange(29_000_000, 30_000_000)}"
    return {
        SERVICE.key: f"job-{job}",
        "k8s.namespace.name": f"team-{job % 20}",
        "k8s.job.name": run,
        POD.key: f"{run}-{rng.randbytes(3).hex()}",
        "k8s.pod.uid": values.uuid(rng),
        "k8s.pod.ip": values.ip_address(rng),
        NODE.key: f"node-{rng.randrange(NODES)}",
        "k8s.container.name": "main",
        "container.id": rng.randbytes(32).hex(),
        "container.image.name": f"registry.example/job-{job}",
    }


def lines(rng, timeline):
    jobs = values.zipf(rng, range(100))
    messages = values.messages(rng)
    rare_pod = pod(rng, 0) | {POD.key: RARE_POD}
    # Has the resource of a running pod once for each of its remaining lines.
    pending = []
    for time, is_rare in timeline:
        if len(pending) < PENDING_LINES_MIN:
            pending += [pod(rng, next(jobs))] * LINES_PER_POD
        source = rare_pod if is_rare else pending.pop(rng.randrange(len(pending)))
        line = values.with_rare_word(f"{next(messages)} in {rng.randrange(2000)} ms", is_rare)
        yield Item(time, source, line, {"log.iostream": "stdout"})


QUESTIONS = [
    Count("count by node", by=NODE),
    Count("count by service, per minute", by=SERVICE, step=60),
    Count("filter and group", [Equals(NODE, "node-7")], by=SERVICE),
    Count("top pods of a service", [Equals(SERVICE, "job-1")], by=POD, top=10),
    Count("count of a common word", [LineHas(COMMON_WORD)]),
    Newest("newest"),
    Newest("one pod", [Equals(POD, RARE_POD)]),
    Newest("rare word", [LineHas(RARE_WORD)]),
    Newest("absent word in any field", [AnyFieldHas(ABSENT_WORD)]),
]
SHAPES = [Shape("pods", "short-lived pods with 10 lines each", "logs", PODS * LINES_PER_POD, lines, QUESTIONS)]
