"""The setting ``data.tokenizer``: its file, its vocabulary size, and its BOS and end-of-document tokens."""

import copy
import json
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.config.data_paths import absolute
from workbench.config.groups import DataConfig
from workbench.config.hf.hub import HUB, TOKENIZER_CONFIG, file_of, pinned
from workbench.errors import ConfigError

if TYPE_CHECKING:
    from tokenizers import Tokenizer

TOKENIZER_FILE = "tokenizer.json"
TOKENIZER_BYTES_MAX = 1 << 28
NO_EOS = "none"
PLACEHOLDER_ID = 2**32 - 1
EOS_TOKENS = ("<|endoftext|>", "<|end_of_text|>", "<eos>", "</s>", "[EOS]", "<|eos|>", "[SEP]")
"""End-of-document tokens to try, in this order, where no ``tokenizer_config.json`` names one."""


def tokenizer_file(name: str, run: Path | None = None) -> Path:
    """Return the ``tokenizer.json`` of ``data.tokenizer``; the copy in the folder of a run, if it has one."""
    if run is not None and (run / TOKENIZER_FILE).is_file():
        return run / TOKENIZER_FILE
    if name.startswith(HUB):
        return file_of(name, TOKENIZER_FILE)
    path = Path(name)
    if path.is_dir():
        path /= TOKENIZER_FILE
    if not path.is_file():
        raise ConfigError(
            f"the tokenizer {path} does not exist; allowed: hf:OWNER/NAME, a {TOKENIZER_FILE}, or a folder with one",
            code="unknown_word",
            key="data.tokenizer",
        )
    return path


def load_tokenizer(path: Path) -> Tokenizer:
    """Load a tokenizer without the truncation, padding and BPE dropout that its file may ask for."""
    status = path.stat()
    if status.st_size > TOKENIZER_BYTES_MAX:
        raise ConfigError(f"{path} is not a {TOKENIZER_FILE}: it has {status.st_size:,} bytes")
    return _load(path, (status.st_size, status.st_mtime_ns))


@lru_cache(maxsize=4)
def _load(path: Path, version: tuple[int, int]) -> Tokenizer:
    """Load a file, which is read again only with another ``version``."""
    from tokenizers import Tokenizer

    try:
        tokenizer = Tokenizer.from_file(str(path))
    except Exception as error:  # the library raises no specific error
        raise ConfigError(f"{path} is not a tokenizer in the format of {TOKENIZER_FILE}: {error}") from error
    tokenizer.no_truncation()
    tokenizer.no_padding()
    if getattr(tokenizer.model, "dropout", None):
        tokenizer.model.dropout = None
    return tokenizer


def vocab_size(tokenizer: Tokenizer) -> int:
    """Return the largest id plus one, which exceeds the number of tokens if the ids have gaps."""
    return int(max(tokenizer.get_vocab().values(), default=0)) + 1


def eos_token(data: DataConfig, run: Path | None = None) -> str:
    """Return the text of the end-of-document token, or `NO_EOS`."""
    token = data.eos_token or _detect_eos(data.tokenizer, run)
    if not token:
        raise ConfigError(
            f"{data.tokenizer} has no known end-of-document token; type --set data.eos_token=TOKEN, or {NO_EOS}",
            code="conflict",
            key="data.eos_token",
        )
    return token


def eos_id(data: DataConfig, run: Path | None = None) -> int | None:
    """Return the id that follows each document; None with ``data.eos_token = none``."""
    token = eos_token(data, run)
    if token == NO_EOS:
        return None
    return _find_token_id("data.eos_token", token, data.tokenizer, run)


def bos_id(data: DataConfig, run: Path | None = None) -> int | None:
    """Return the id that precedes each document; None if there is none."""
    if not data.has_bos:
        return None
    return _find_token_id("data.bos_token", data.bos_token, data.tokenizer, run)


def _find_token_id(key: str, token: str, name: str, run: Path | None) -> int:
    token_id = load_tokenizer(tokenizer_file(name, run)).token_to_id(token)
    if token_id is None:
        raise ConfigError(
            f"{key} = {token!r} is not a token of {name}; allowed: a token's text, or {NO_EOS}",
            code="unknown_word",
            key=key,
        )
    return int(token_id)


def template_ids(tokenizer: Tokenizer) -> tuple[list[int], list[int]]:
    """Return the ids that a tokenizer's post-processor puts before and after a text."""
    from tokenizers import Encoding

    text = Encoding.merge([])
    text.pad(1, pad_id=PLACEHOLDER_ID)  # a tokenizer without an unknown token may be unable to encode any probe
    ids = tokenizer.post_process(text).ids
    place = ids.index(PLACEHOLDER_ID)
    return ids[:place], ids[place + 1 :]


def published_bos(name: str) -> str:
    """Return the token that a tokenizer puts before each text; "" if there is none."""
    tokenizer = load_tokenizer(tokenizer_file(name))
    before, _after = template_ids(tokenizer)
    if not before:
        return ""
    if len(before) > 1:
        raise ConfigError(
            f"{name} puts {len(before)} tokens before each text; type --set data.bos_token=TOKEN, or {NO_EOS}",
            code="conflict",
            key="data.bos_token",
        )
    return str(tokenizer.id_to_token(before[0]))


def with_bos_template(tokenizer: Tokenizer, token_id: int | None) -> Tokenizer:
    """Return a copy of a tokenizer that puts this token, or none, before a text, and nothing after it."""
    from tokenizers.processors import TemplateProcessing

    tokenizer = copy.deepcopy(tokenizer)
    template = template_ids(tokenizer)
    if token_id is None:
        if any(template):
            tokenizer.post_processor = None
    elif template != ([token_id], []):
        # The template's own name for the token, since its syntax gives a meaning to spaces, colons and dollar signs.
        bos = {"id": "bos", "ids": [token_id], "tokens": [tokenizer.id_to_token(token_id)]}
        tokenizer.post_processor = TemplateProcessing("bos $A", "bos $A bos:1 $B:1", [bos])
    return tokenizer


def _detect_eos(name: str, run: Path | None = None) -> str:
    """Return the end-of-document token of a tokenizer, as ``data.eos_token`` stores it: empty if none is known."""
    path = tokenizer_file(name, run)
    tokenizer = load_tokenizer(path)
    # Special tokens first: RoBERTa ends with </s>, and has kept GPT-2's <|endoftext|> as an unused ordinary entry.
    special = {token.content for token in tokenizer.get_added_tokens_decoder().values() if token.special}
    candidates = sorted(EOS_TOKENS, key=lambda token: token not in special)

    with suppress(OSError, ValueError, KeyError, TypeError):  # the file is optional, and so is the key
        config_path = path.with_name(TOKENIZER_CONFIG)
        if name.startswith(HUB):
            config_path = file_of(name, TOKENIZER_CONFIG)
        match json.loads(config_path.read_bytes())["eos_token"]:
            case str(declared) | {"content": str(declared)}:
                candidates.insert(0, declared)
    return next((token for token in candidates if tokenizer.token_to_id(token) is not None), "")


def pinned_tokenizer(name: str) -> str:
    """Return ``hf:NAME@commit`` or an absolute path."""
    if name.startswith(HUB):
        return pinned(name, TOKENIZER_FILE)
    return absolute(name)


def with_tokenizer(given: Mapping[str, Any]) -> dict[str, Any]:
    """Pin ``data.tokenizer`` among settings by dotted key, and add those that follow from it unless they are given."""
    if not given.get("data.tokenizer"):
        return dict(given)
    name = pinned_tokenizer(given["data.tokenizer"])
    return {
        "model.vocab": vocab_size(load_tokenizer(tokenizer_file(name))),
        **given,
        "data.tokenizer": name,
        "data.eos_token": given.get("data.eos_token") or _detect_eos(name),
    }
