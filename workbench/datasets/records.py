"""The document in a record of JSON or a row of a table: text, token ids, or an exchange that has an answer.

Empty and null documents are skipped, and an unpaired surrogate in JSON becomes U+FFFD. Of several fields, one that
tells the answer comes first, then text, then ids; ``data.text_field`` selects another.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np

from workbench.config import DataConfig
from workbench.datasets import answers
from workbench.datasets.answers import (
    CHAT_FIELDS,
    COMPLETION,
    INSTRUCTION,
    OUTPUT_FIELDS,
    PROMPT,
    Exchange,
    LabelledIds,
)
from workbench.errors import ConfigError

Document = Iterable[bytes] | np.ndarray
"""Text in blocks, or token ids (token,). A text file is a single document, and may be larger than the memory."""

BLOCK_BYTES = 1 << 16
ID_FIELDS = ("input_ids", "token_ids")
"""Fields that are read where ``data.text_field`` is left at its default and a record has no such field."""
MASK_FIELD = "attention_mask"
NESTED_FIELDS = frozenset({PROMPT, COMPLETION, *CHAT_FIELDS, *answers.CHAT_OPTIONS})
"""Fields that may hold objects, which go to a chat template."""
_ANSWER_FIELDS = frozenset({answers.LABELS, *answers.ANSWER_MASKS, COMPLETION, INSTRUCTION, *CHAT_FIELDS})


class FieldChoice(NamedTuple):
    """The choice among a record's fields: ``data.text_field``, and whether an answer comes before text.

    ``revision`` is ``data.revision``, by whose rules the records are read.
    """

    text_field: str
    reads_answers: bool
    revision: int

    @classmethod
    def of(cls, config: DataConfig) -> FieldChoice:
        return cls(text_field=config.text_field, reads_answers=config.loss_on == "answers", revision=config.revision)

    @property
    def is_default(self) -> bool:
        return self.text_field == DataConfig.text_field


def fields_to_read(choice: FieldChoice, fields: Collection[str], where: str) -> list[str]:
    """Return the columns of a table that `documents_in` needs."""
    field = _find_field(choice, fields, where)
    wanted = [field, MASK_FIELD]
    if field != DataConfig.text_field or (choice.reads_answers and not _ANSWER_FIELDS.isdisjoint(fields)):
        wanted += [answers.LABELS, *answers.ANSWER_MASKS, *answers.CHAT_OPTIONS]
        if choice.is_default:
            wanted += [*ID_FIELDS, PROMPT, COMPLETION, *CHAT_FIELDS]
            if not _ANSWER_FIELDS.isdisjoint(fields):
                wanted += [answers.REJECTED, *answers.VERDICT_FIELDS]
            if INSTRUCTION in fields:
                wanted += [INSTRUCTION, *answers.INPUT_FIELDS, *OUTPUT_FIELDS, answers.HISTORY]
    return [name for name in dict.fromkeys(wanted) if name in fields]


def _find_field(choice: FieldChoice, fields: Collection[str], where: str) -> str:
    candidates = [choice.text_field]
    if choice.is_default:
        candidates += [*ID_FIELDS, *CHAT_FIELDS]
        if PROMPT in fields:
            candidates.append(COMPLETION)
        if INSTRUCTION in fields:
            candidates += OUTPUT_FIELDS
    for field in candidates:
        if field in fields:
            return field
    raise _no_field(choice.text_field, fields, where)


def documents_in(record: Any, choice: FieldChoice, where: str) -> Iterator[Document | Exchange]:
    """Yield the document of a record, unless it is empty or null."""
    asked = choice.text_field
    if not isinstance(record, dict):
        raise ConfigError(f"{where} holds {type(record).__name__}; expected an object with the field {asked!r}")
    field = asked if asked in record else _find_field(choice, record, where)
    may_read_exchange = choice.reads_answers or field not in (asked, *ID_FIELDS)
    if choice.is_default and may_read_exchange and not _ANSWER_FIELDS.isdisjoint(record):
        exchange = _find_exchange(record, choice, where)
        if isinstance(exchange, answers.Completion | answers.Chat):
            answers.refuse_preferences(record, exchange, choice.revision)
        if exchange is not None:
            yield exchange
            return

    value = record[field]
    if value is None or value == [] or (value == "" and field != asked):
        return
    if not isinstance(value, str) and (turns := answers.list_turns(value)):
        yield answers.read_chat(record, turns, where)
    elif isinstance(value, list) and field in CHAT_FIELDS and choice.is_default:
        raise _wrong_type(f"the {field} of {where} are no messages; expected role and content, or from and value")
    elif isinstance(value, list):
        yield _read_ids(record, field, choice, where)
    elif field != asked:  # such as ids that a CSV file spells out
        raise _wrong_type(
            f"{where} has no field {asked!r}, and its {field!r} is not a list; store lists as JSONL or Parquet, or "
            "type --set data.text_field=NAME"
        )
    elif not isinstance(value, str):
        raise _wrong_type(f"the field {field!r} of {where} holds {type(value).__name__}; expected text or token ids")
    elif value:
        yield _blocks(value)


def _find_exchange(record: Mapping[str, Any], choice: FieldChoice, where: str) -> Document | Exchange | None:
    """Return what tells a record's answer: the labels of its ids, else its completion, its chat, or its output."""
    if choice.reads_answers and answers.has_answer_mask(record):
        for field in (*ID_FIELDS, choice.text_field):
            if isinstance(record.get(field), list) and record[field]:
                return _read_ids(record, field, choice, where)
    pair = (PROMPT, COMPLETION)
    if all(record.get(field) is not None for field in pair) and _fills_any(record, pair):
        return answers.read_pair(record, where)
    for field in CHAT_FIELDS:
        if turns := answers.list_turns(record.get(field)):
            return answers.read_chat(record, turns, where)
    if record.get(INSTRUCTION) and _fills_any(record, OUTPUT_FIELDS):
        return answers.read_instruction(record, where)

    # Half an exchange counts only in a record that has nothing else.
    if _fills_any(record, (choice.text_field, *ID_FIELDS, *CHAT_FIELDS)):
        return None
    if record.keys() >= set(pair) and _fills_any(record, pair):
        return answers.read_pair(record, where)
    is_instruction = INSTRUCTION in record and not record.keys().isdisjoint(OUTPUT_FIELDS)
    if is_instruction and _fills_any(record, (INSTRUCTION, *answers.INPUT_FIELDS, *OUTPUT_FIELDS)):
        return answers.read_instruction(record, where)
    return None


def _fills_any(record: Mapping[str, Any], fields: Iterable[str]) -> bool:
    return any(record.get(field) not in (None, "", []) for field in fields)


def without_surrogates(text: str) -> str:
    """Replace each half of a surrogate pair, which JSON can escape, as in a cut-off emoji."""
    return re.sub("[\ud800-\udfff]", "\ufffd", text)


def _blocks(text: str) -> Iterator[bytes]:
    try:
        encoded = text.encode()
    except UnicodeEncodeError:
        encoded = without_surrogates(text).encode()
    return (encoded[begin : begin + BLOCK_BYTES] for begin in range(0, len(encoded), BLOCK_BYTES))


def _read_ids(record: Mapping[str, Any], field: str, choice: FieldChoice, where: str) -> np.ndarray | LabelledIds:
    """Return the ids in a list, int64 (token,), without the padding that the record's attention mask marks."""
    values = record[field]
    mask = record.get(MASK_FIELD)
    if others := set(map(type, values)) - {int}:
        kind = min(other.__name__ for other in others)
        raise _wrong_type(f"the field {field!r} of {where} holds a list of {kind}; expected text or a list of integers")
    try:
        ids = np.array(values, np.int64)
    except OverflowError as error:
        raise _wrong_type(f"the field {field!r} of {where} holds {max(values, key=abs)}; expected token ids") from error
    if mask is not None and (not isinstance(mask, list) or len(mask) != len(ids)):
        raise _wrong_type(f"the {MASK_FIELD} of {where} is not a list of {len(ids)} numbers, one for each token id")

    kept = slice(None) if mask is None else np.fromiter(map(bool, mask), bool, len(mask))
    if not choice.reads_answers or not answers.has_answer_mask(record):
        return ids[kept]
    return LabelledIds(where=where, ids=ids[kept], is_answer=answers.read_answer_mask(record, ids, where)[kept])


def _no_field(asked: str, fields: Iterable[str], where: str) -> ConfigError:
    return ConfigError(
        f"{where} has no field {asked!r}; its fields: {', '.join(map(repr, fields)) or 'none':.300}; "
        "type --set data.text_field=NAME, or name two fields prompt and completion",
        code="unknown_word",
        key="data.text_field",
    )


def _wrong_type(line: str) -> ConfigError:
    return ConfigError(line, code="wrong_type", key="data.text_field")
