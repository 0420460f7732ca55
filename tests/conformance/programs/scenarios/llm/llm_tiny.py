"""A plugin for `llm` with two models that need no network."""

import llm


class Letters(llm.EmbeddingModel):
    model_id = "letters"

    def embed_batch(self, items):
        return [[float(item.count(letter)) + 0.1 for letter in "aeiounrst"] for item in items]


class Echo(llm.Model):
    model_id = "echo"

    def execute(self, prompt, stream, response, conversation):
        yield f"{prompt.prompt.upper()} ({len(prompt.messages)} messages)"


@llm.hookimpl
def register_embedding_models(register):
    register(Letters())


@llm.hookimpl
def register_models(register):
    register(Echo())
