"""Text from a run's model."""

import math
from collections.abc import Callable
from itertools import islice
from typing import Any

import numpy as np

from workbench.analysis.tables import RunLike
from workbench.config import RunConfig
from workbench.errors import ConfigError
from workbench.inference.loading import (
    folder_of,
    load_weights,
    require_language_model,
    run_tokenizer,
    visible_length,
)
from workbench.inference.source_settings import as_list, generation_settings, warn_if_out_of_reach
from workbench.models.generation import generate, sample_token
from workbench.training.devices.process_setup import REPLAY, prepare_process
from workbench.utils.call_scope import call_scope


@call_scope()
def sample(
    run: RunLike,
    prompt: str,
    *,
    max_new_tokens: int = 64,
    temperature: float = 1.0,
    top_k: int = 50,
    seed: int = 0,
    checkpoint: int | None = None,
    tokenizer: str | None = None,
    progress: Callable[[int, int], None] | None = None,
) -> str:
    """Continue a prompt with a run's stored weights; return the prompt and its continuation.

    Parameters
    ----------
    run : path or xarray.DataTree
        A run of a built-in or published language model, finished or not.
    prompt : str
        The text to continue. An empty one starts a new document.
    max_new_tokens : int
        Most tokens to sample. Sampling also stops at the end-of-document token, and at the stop tokens of the published
        model that was fine-tuned.
    temperature : float
        Divisor of the logits; 0 is greedy decoding.
    top_k : int
        Number of most probable tokens to draw from; 0 for all.
    seed : int
        Seed of the draws.
    checkpoint : int, optional
        Number of a checkpoint; by default the weights after the last merge.
    tokenizer : str, optional
        ``hf:NAME`` or a ``tokenizer.json``, for a run on token ids that recorded none.
    progress : callable, optional
        Called with (tokens so far, ``max_new_tokens``).

    Returns
    -------
    str
        The prompt followed by the sampled text, without the token that stopped it.

    Raises
    ------
    ConfigError
        A custom or vision model, a negative number, or a prompt longer than the context.
    TapeError
        The weights are missing or damaged.

    Examples
    --------
    >>> wb.sample("runs/first", "def main(", temperature=0)  # doctest: +SKIP
    """
    if not isinstance(prompt, str):
        raise ConfigError(f"prompt = {prompt!r:.60} is not text", code="wrong_type", key="prompt")
    numbers = {"max_new_tokens": max_new_tokens, "temperature": temperature, "top_k": top_k, "seed": seed}
    for name, value in numbers.items():
        if not 0 <= value < math.inf:
            raise ConfigError(f"{name} = {value}; allowed: 0 or more")
    prepare_process(RunConfig(), REPLAY)  # first: reading a checkpoint creates JAX's backend
    weights = load_weights(run, checkpoint=checkpoint)
    model = weights.config.model
    require_language_model(weights.config, "sample text from")
    encoding = run_tokenizer(weights.config, folder_of(run), tokenizer)
    warn_if_out_of_reach(model)
    generation = generation_settings(model, encoding.eos_id)
    stop_ids = as_list(generation["eos_token_id"])
    stop_strings = as_list(generation.get("stop_strings"))
    window = visible_length(model)
    bos_ids, prompt_ids = _encode(prompt, encoding.tokenizer, window)
    if not (start := [*bos_ids, *prompt_ids]):
        if encoding.eos_id is None:
            raise ConfigError("the prompt is empty, and the run has no end-of-document token to start from")
        start = [encoding.eos_id]
    rng = np.random.default_rng(seed)
    vocab = max(encoding.tokenizer.get_vocab().values()) + 1  # the model's may be padded

    def choose(logits: np.ndarray) -> int:
        return sample_token(logits[:vocab], temperature, top_k, rng)

    ids = list(prompt_ids)
    for count, token in enumerate(islice(generate(model, weights.params, start, window, choose), max_new_tokens)):
        if token in stop_ids:
            break
        ids.append(token)
        if progress is not None:
            progress(count + 1, max_new_tokens)
        if stop_strings:
            continuation = encoding.tokenizer.decode(ids[len(prompt_ids) :], skip_special_tokens=False)
            if any(stop in continuation for stop in stop_strings):
                break
    return encoding.tokenizer.decode(ids, skip_special_tokens=False)


def _encode(prompt: str, tokenizer: Any, window: int) -> tuple[list[int], list[int]]:
    """Return the tokens that the tokenizer puts before a prompt, and those of the prompt."""
    try:
        prompt.encode()
    except UnicodeEncodeError as error:
        raise ConfigError("the prompt is not valid UTF-8") from error
    encoded = tokenizer.encode(prompt)
    if len(encoded.ids) > window:
        raise ConfigError(f"the prompt has {len(encoded.ids):,} tokens; the model's context has {window:,}")
    # Tokens of the template belong to no sequence. An EOS token among them would end the prompt's document.
    text_positions = [index for index, sequence in enumerate(encoded.sequence_ids) if sequence is not None]
    return encoded.ids[: text_positions[0] if text_positions else 1], [encoded.ids[index] for index in text_positions]
