"""Calls of a language model. Each repeats a shared system prompt and all earlier messages of its conversation."""

import dataclasses

from suites.shapes import values
from suites.shapes.conditions import AnyFieldHas, AtLeast, Equals, FieldHas, attribute
from suites.shapes.questions import Count, Newest
from suites.shapes.shape import Item, Shape
from suites.shapes.values import ABSENT_WORD, COMMON_WORD, RARE_ID, RARE_WORD

CONCURRENT_CONVERSATIONS = 50
SYSTEM_PROMPT_WORDS = 1100
TURNS_MAX = 18
MODELS = ("medium-2", "small-2", "large-1", "medium-1")
MODEL = attribute("gen_ai.request.model")
CONVERSATION = attribute("gen_ai.conversation.id")
SYSTEM, INPUT, OUTPUT = TEXTS = (
    attribute("gen_ai.system_instructions"),
    attribute("gen_ai.input.messages"),
    attribute("gen_ai.output.messages"),
)


@dataclasses.dataclass
class Conversation:
    resource: dict
    attributes: dict
    turns_left: int
    messages: list[str] = dataclasses.field(default_factory=list)


def message(role, text):
    return f'{{"role":"{role}","parts":[{{"type":"text","content":"{text}"}}]}}'


def calls(rng, timeline):
    vocabulary = values.vocabulary()
    system_prompt = values.phrase(values.zipf(rng, vocabulary), SYSTEM_PROMPT_WORDS)
    words = values.zipf(rng, [*vocabulary[:500], COMMON_WORD, *vocabulary[500:]])
    resources = values.pods(rng, 8, ["assistant", "support"])
    models = values.zipf(rng, MODELS)
    users = values.zipf(rng, (f"user-{number}" for number in range(2000)))
    conversations = {}
    for time, is_rare in timeline:
        slot = rng.randrange(CONCURRENT_CONVERSATIONS)
        if slot not in conversations or not conversations[slot].turns_left:
            constants = {CONVERSATION.key: values.uuid(rng), MODEL.key: next(models), "user.id": next(users)}
            conversations[slot] = Conversation(rng.choice(resources), constants, rng.randint(2, TURNS_MAX))
        conversation = conversations[slot]
        conversation.turns_left -= 1

        question = values.with_rare_word(values.phrase(words, rng.randint(10, 80)), is_rare)
        conversation.messages.append(message("user", question))
        prompt = f"[{','.join(conversation.messages)}]"
        answer = message("assistant", values.phrase(words, rng.randint(50, 280)))
        conversation.messages.append(answer)

        attributes = conversation.attributes | {
            "gen_ai.operation.name": "chat",
            "gen_ai.response.id": RARE_ID if is_rare else values.uuid(rng),
            "gen_ai.response.finish_reasons": ("stop",),
            "gen_ai.usage.input_tokens": (len(system_prompt) + len(prompt)) // 4,
            "gen_ai.usage.output_tokens": len(answer) // 4,
            SYSTEM.key: system_prompt,
            INPUT.key: prompt,
            OUTPUT.key: f"[{answer}]",
        }
        yield Item(time, conversation.resource, f"chat {attributes[MODEL.key]}", attributes)


QUESTIONS = [
    Newest("absent word in the prompts", [FieldHas(INPUT, ABSENT_WORD)]),
    Newest("absent word in any field", [AnyFieldHas(ABSENT_WORD, TEXTS)]),
    Newest("rare word in any field", [AnyFieldHas(RARE_WORD, TEXTS)]),
    Count("count of a common word in the answers", [FieldHas(OUTPUT, COMMON_WORD)]),
    Newest("newest"),
    Newest("id in a field", [Equals(attribute("gen_ai.response.id"), RARE_ID)]),
    Count("filter and group", [AtLeast(attribute("gen_ai.usage.input_tokens"), 4000)], by=MODEL, step=60),
    Count("top conversations", by=CONVERSATION, top=10),
]
SHAPES = [
    Shape("llm-logs", "calls of a language model, as log records", "logs", 30_000, calls, QUESTIONS),
    Shape("llm-spans", "calls of a language model, as spans", "traces", 30_000, calls, QUESTIONS),
]
