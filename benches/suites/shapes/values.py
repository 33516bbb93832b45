"""Draws the values of shapes: words, ids and skewed choices."""

import functools
import itertools
import math
import random

# No other text contains these words, not even as part of a word, so that matching words and substrings is equivalent.
COMMON_WORD = "timeout"
RARE_WORD = "quetzalcoatl"
ABSENT_WORD = "xylophonist"
RARE_ID = "7c9e6679-7425-40de-a44b-e07fc1f90ae7"
VOCABULARY_SIZE = 30_000
DRAWS_PER_BATCH = 1024
SERVICES = ("frontend", "cart", "checkout", "payment", "search", "catalog", "shipping", "accounts", "email", "ads")


@functools.cache
def vocabulary():
    """Returns distinct words of alternating consonants and vowels. As in a language, the first ones are short."""
    rng = random.Random(0)
    syllables = [consonant + vowel for consonant in "bcdfghklmnprstvwz" for vowel in "aeiou"]
    words = {}
    while len(words) < VOCABULARY_SIZE:
        length = rng.randint(1, 2) if len(words) < 300 else rng.randint(2, 4)
        words["".join(rng.choices(syllables, k=length)) + rng.choice(("", "", "n", "s", "r"))] = None
    return list(words)


def uniform(rng, values):
    """Returns an endless iterator of random elements. It draws in batches, which is several times faster."""
    return itertools.chain.from_iterable(rng.choices(values, k=DRAWS_PER_BATCH) for _ in itertools.count())


def zipf(rng, values):
    """Same as `uniform`, but the frequency of an element is inversely proportional to its position."""
    values = list(values)
    table = []
    for rank, value in enumerate(values, 1):
        table += [value] * math.ceil(len(values) / rank)
    return uniform(rng, table)


def take(iterator, count):
    return itertools.islice(iterator, count)


def phrase(words, count):
    return " ".join(take(words, count))


def messages(rng):
    """Returns an endless iterator of short log messages. Some have the common word."""
    words = zipf(rng, vocabulary())
    templates = [phrase(words, rng.randint(3, 9)) for _ in range(200)]
    return zipf(rng, (f"{text} {COMMON_WORD}" if rank % 10 == 3 else text for rank, text in enumerate(templates)))


def with_rare_word(text, is_rare):
    return f"{text} {RARE_WORD}" if is_rare else text


def uuid(rng):
    digits = rng.randbytes(16).hex()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def ip_address(rng):
    return "10.{}.{}.{}".format(*rng.randbytes(3))


def pods(rng, count, services=SERVICES):
    """Returns the resources of long-lived pods."""
    return [
        {
            "service.name": service,
            "k8s.namespace.name": "shop",
            "k8s.pod.name": f"{service}-{rng.randbytes(5).hex()}",
            "k8s.node.name": f"node-{rng.randrange(20)}",
        }
        for service in take(itertools.cycle(services), count)
    ]
