"""The document in a record of JSON or a row of a table: text, or token ids.

Empty and null documents are skipped, and an unpaired surrogate in JSON becomes U+FFFD. If a record has both text and
ids, ``data.text_field=input_ids`` selects the ids.
"""

import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

import numpy as np

from workbench.config import DataConfig
from workbench.errors import ConfigError

Document = Iterable[bytes] | np.ndarray
"""Text in blocks, or token ids (token,). A text file is a single document, and may be larger than the memory."""

BLOCK_BYTES = 1 << 16
ID_FIELDS = ("input_ids", "token_ids")
"""Fields that are read where ``data.text_field`` is left at its default and a record has no such field."""
CHAT_FIELDS = ("messages", "conversations", "conversation")
MASK_FIELD = "attention_mask"
CHAT_RECIPE = (
    "import sys, datasets, transformers; "
    "tokenizer = transformers.AutoTokenizer.from_pretrained(sys.argv[1]); "
    'suffix = sys.argv[2].rpartition(".")[2]; '
    'chats = datasets.load_dataset(suffix if suffix in ("parquet", "arrow") else "json", data_files=sys.argv[2]); '
    "render = lambda row: dict(text=tokenizer.apply_chat_template({messages}, tokenize=False)); "
    'chats["train"].map(render).select_columns("text").to_json(sys.argv[3])'
)
SHAREGPT_MESSAGES = (
    '[dict(role=dict(human="user", gpt="assistant").get(turn["from"], turn["from"]), content=turn["value"]) '
    "for turn in row[sys.argv[4]]]"
)


def fields_to_read(asked: str, fields: Collection[str], where: str) -> list[str]:
    """Return the field that holds the document, then the attention mask if there is one; ``asked`` is the setting."""
    candidates = (asked, *ID_FIELDS, *CHAT_FIELDS) if asked == DataConfig.text_field else (asked,)
    for field in candidates:
        if field in fields:
            return [field, MASK_FIELD] if MASK_FIELD in fields and field != MASK_FIELD else [field]
    raise _no_field(asked, fields, where)


def documents_in(record: Any, asked: str, where: str) -> Iterator[Document]:
    """Yield the document of a record, unless it is empty or null."""
    if not isinstance(record, dict):
        raise ConfigError(f"{where} holds {type(record).__name__}; expected an object with the field {asked!r}")
    field = asked if asked in record else fields_to_read(asked, record, where)[0]
    value = record[field]
    if value is None or value == []:
        return
    if isinstance(value, list):
        yield _token_ids(record, field, where)
    elif field != asked:  # such as ids that a CSV file spells out
        raise _wrong_type(
            f"{where} has no field {asked!r}, and its {field!r} is not a list; store lists as JSONL or Parquet, or "
            "type --set data.text_field=NAME"
        )
    elif not isinstance(value, str):
        raise _wrong_type(f"the field {field!r} of {where} holds {type(value).__name__}; expected text or token ids")
    elif value:
        yield _blocks(value)


def _blocks(text: str) -> Iterator[bytes]:
    try:
        encoded = text.encode()
    except UnicodeEncodeError:  # JSON can escape half a surrogate pair, as in a cut-off emoji
        encoded = re.sub("[\ud800-\udfff]", "\ufffd", text).encode()
    return (encoded[begin : begin + BLOCK_BYTES] for begin in range(0, len(encoded), BLOCK_BYTES))


def _token_ids(record: Mapping[str, Any], field: str, where: str) -> np.ndarray:
    """Return the ids in a list, int64 (token,), without the padding that the record's attention mask marks."""
    values = record[field]
    mask = record.get(MASK_FIELD)
    if isinstance(values[0], dict) and (values[0].keys() >= {"role", "content"} or "from" in values[0]):
        raise _chat_refusal(field, where, is_sharegpt="role" not in values[0])
    if others := set(map(type, values)) - {int}:
        kind = min(other.__name__ for other in others)
        raise _wrong_type(f"the field {field!r} of {where} holds a list of {kind}; expected text or a list of integers")
    try:
        ids = np.array(values, np.int64)
    except OverflowError as error:
        raise _wrong_type(f"the field {field!r} of {where} holds {max(values, key=abs)}; expected token ids") from error
    if mask is None:
        return ids
    if not isinstance(mask, list) or len(mask) != len(ids):
        raise _wrong_type(f"the {MASK_FIELD} of {where} is not a list of {len(ids)} numbers, one for each token id")
    return ids[np.fromiter(map(bool, mask), bool, len(mask))]


def _chat_refusal(field: str, where: str, is_sharegpt: bool) -> ConfigError:
    code = CHAT_RECIPE.format(messages=SHAREGPT_MESSAGES if is_sharegpt else "row[sys.argv[4]]")
    return _wrong_type(
        f"the field {field!r} of {where} holds chat messages; render them with the model's chat template, and train on "
        f"text.jsonl: python -c {shlex.quote(code)} MODEL FILE text.jsonl {shlex.quote(field)}"
    )


def _no_field(asked: str, fields: Iterable[str], where: str) -> ConfigError:
    return ConfigError(
        f"{where} has no field {asked!r}; its fields: {', '.join(map(repr, fields)) or 'none':.300}; "
        "type --set data.text_field=NAME",
        code="unknown_word",
        key="data.text_field",
    )


def _wrong_type(line: str) -> ConfigError:
    return ConfigError(line, code="wrong_type", key="data.text_field")
