"""Records that say which part of them is the answer: labelled ids, a completion, an instruction's output, or a chat.

The layouts are those of transformers, TRL, OpenAI's fine-tuning files, ShareGPT, Alpaca and Dolly.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from copy import replace
from dataclasses import dataclass
from typing import Any

import numpy as np

from workbench.errors import ConfigError

IGNORED_LABEL = -100
LABELS = "labels"
ANSWER_MASKS = ("completion_mask", "assistant_masks")
"""Fields in which TRL marks the answer among token ids, if there are no labels."""
PROMPT = "prompt"
COMPLETION = "completion"
CHAT_FIELDS = ("messages", "conversations", "conversation")
CHAT_OPTIONS = ("system", "tools", "functions", "chat_template_kwargs")
INSTRUCTION = "instruction"
INPUT_FIELDS = ("input", "context")
OUTPUT_FIELDS = ("output", "response")
HISTORY = "history"
REJECTED = "rejected"
VERDICT_FIELDS = ("label", "kto_tag")
"""Fields in which unpaired preference data says whether an answer is good."""
SPELLED_FALSE = ("false", "False", "FALSE")
"""Verdicts in a CSV file, whose cells are all text."""
ASSISTANT = "assistant"
FUNCTION_CALL = "function_call"
_SPEAKERS = {
    "system": ("system", "developer"),
    "user": ("user", "human", "prompter"),
    "tool": ("tool", "function", "observation"),
    ASSISTANT: (ASSISTANT, "gpt", "chatgpt", "bard", "bing", "model", "ai", "bot", FUNCTION_CALL),
}
ROLES = {speaker: role for role, speakers in _SPEAKERS.items() for speaker in speakers}
"""The role that chat templates know, by its name in published data."""
TEXT_PARTS = ("text", "input_text", "output_text")
PARAGRAPH = "\n\n"
LOSS_KEY = "data.loss_on"
SCORE_ALL = f"to score all tokens, type --set {LOSS_KEY}=all"

type Message = dict[str, Any]


@dataclass(frozen=True)
class LabelledIds:
    """Token ids, int64 (token,), and which of them are the answer, bool (token,). ``where`` is the row in its file."""

    where: str
    ids: np.ndarray
    is_answer: np.ndarray

    @property
    def has_answer(self) -> bool:
        return bool(self.is_answer.any())


@dataclass(frozen=True)
class Completion:
    """A prompt and the text that answers it."""

    where: str
    prompt: str
    completion: str

    @property
    def has_answer(self) -> bool:
        return bool(self.completion.strip())


@dataclass(frozen=True)
class Chat:
    """Messages, the indices of those that are ``answers``, and further ``variables`` of the chat template.

    An instruction can also be read ``without_template``.
    """

    where: str
    messages: list[Message]
    answers: list[int]
    variables: dict[str, Any]
    without_template: Completion | None = None

    @property
    def has_answer(self) -> bool:
        return bool(self.answers)


Exchange = LabelledIds | Completion | Chat
"""A document that tells its answer from the rest."""


def read_answer_mask(record: Mapping[str, Any], ids: np.ndarray, where: str) -> np.ndarray:
    """Return which ``ids`` are the answer in a record that `has_answer_mask`, bool (token,).

    Label i belongs to token i, as in transformers, whose models shift the labels themselves.
    """
    if isinstance(record.get(LABELS), list):  # a scalar is a class
        labels = _read_column(record, LABELS, len(ids), where)
        is_answer = labels != IGNORED_LABEL
        if len(wrong := np.flatnonzero(is_answer & (labels != ids))):
            index = wrong[0]
            raise _bad_answer(
                f"label {index} of {where} is {labels[index]}; expected its token id {ids[index]} or {IGNORED_LABEL}, "
                f"since labels are not shifted; {SCORE_ALL}"
            )
        return np.asarray(is_answer)

    names = [name for name in ANSWER_MASKS if record.get(name) is not None]
    return np.asarray(np.all([_read_column(record, name, len(ids), where) != 0 for name in names], axis=0))


def has_answer_mask(record: Mapping[str, Any]) -> bool:
    return any(isinstance(record.get(name), list) for name in (LABELS, *ANSWER_MASKS))


def _read_column(record: Mapping[str, Any], name: str, length: int, where: str) -> np.ndarray:
    values = record[name]
    if isinstance(values, list) and len(values) == length and set(map(type, values)) <= {int, bool}:
        with suppress(OverflowError):
            return np.array(values, np.int64)
    raise _bad_answer(f"the field {name!r} of {where} is not {length} integers, one for each token id; {SCORE_ALL}")


def read_pair(record: Mapping[str, Any], where: str) -> Completion | Chat:
    """Return a record's prompt with its completion, as text or as messages. One that is null is empty."""
    prompt, completion = ("" if record.get(name) in (None, []) else record[name] for name in (PROMPT, COMPLETION))
    prompt_turns = list_turns(prompt)
    completion_turns = list_turns(completion)
    if prompt_turns is None and completion_turns is None:
        if isinstance(prompt, str) and isinstance(completion, str):
            return Completion(where=where, prompt=prompt, completion=completion)
    elif prompt_turns is None and isinstance(prompt, str):
        prompt_turns = [{"role": "user", "content": prompt}]
    elif completion_turns is None and isinstance(completion, str):
        completion_turns = [{"role": ASSISTANT, "content": completion}]
    if prompt_turns is None or completion_turns is None:
        raise _bad_answer(f"the {PROMPT} or the {COMPLETION} of {where} is neither text nor a list of messages")
    return read_chat(record, [*prompt_turns, *completion_turns], where, first_answer=len(prompt_turns))


def read_instruction(record: Mapping[str, Any], where: str) -> Chat:
    """Return an instruction with its input and its output as a chat, after the exchanges of its ``history``.

    Without a chat template it is the record's ``text`` if that ends with the output, and else its parts as paragraphs.
    """
    instruction = _read_text(record, (INSTRUCTION,), where)
    output = _read_text(record, OUTPUT_FIELDS, where)
    request = PARAGRAPH.join(filter(None, [instruction, _read_text(record, INPUT_FIELDS, where)]))
    history = _decode_json(record.get(HISTORY)) or []
    if not isinstance(history, list) or not all(isinstance(pair, list) and len(pair) == 2 for pair in history):
        raise _bad_answer(f"the {HISTORY} of {where} is not a list of pairs of a request and its response")
    turns = [
        {"role": role, "content": content}
        for pair in [*history, [request, output]]
        for role, content in zip(("user", ASSISTANT), pair, strict=True)
    ]
    chat = read_chat(record, turns, where)

    prompt = "".join(message["content"] + PARAGRAPH for message in chat.messages[:-1])
    text = record.get("text")
    if isinstance(text, str) and instruction in text and text.endswith(output):
        prompt = text.removesuffix(output)
    return replace(chat, without_template=Completion(where=where, prompt=prompt, completion=output))


def refuse_preferences(record: Mapping[str, Any], exchange: Completion | Chat, revision: int) -> None:
    """Refuse a record of preference data whose answer is a bad one, or stands in ``chosen``.

    ``revision`` is ``data.revision``.
    """
    for name in VERDICT_FIELDS:
        if record.get(name) is False or (revision > 2 and record.get(name) in SPELLED_FALSE):
            raise _bad_answer(
                f"the {name} of {exchange.where} is false, by which preference data marks a bad answer; remove such "
                "records, or rename the field"
            )
    is_open = isinstance(exchange, Chat) and exchange.messages[-1]["role"] != ASSISTANT
    if is_open and record.get(REJECTED):
        raise _bad_answer(f"{exchange.where} is preference data; append its chosen answer to the messages")


def _read_text(record: Mapping[str, Any], names: tuple[str, ...], where: str) -> str:
    """Return the first of some fields that is filled in; "" if none is."""
    for name in names:
        value = record.get(name)
        if value is not None and not isinstance(value, str):
            raise _bad_answer(f"the field {name!r} of {where} holds {type(value).__name__}; expected text")
        if value:
            return value
    return ""


def list_turns(value: Any) -> list[Any] | None:
    """Return the turns of a chat in any of the forms in which tables store them; None if the value is no chat."""
    is_text = isinstance(value, str)
    value = _decode_json(value)
    if isinstance(value, dict) and all(isinstance(column, list) for column in value.values()):
        value = [dict(zip(value, turn, strict=False)) for turn in zip(*value.values(), strict=False)]
    if not isinstance(value, list) or not value:
        return None
    first_turn = _decode_json(value[0])
    if not isinstance(first_turn, dict) or not first_turn.keys() & {"role", "from"}:
        return None
    if is_text and not first_turn.keys() & {"content", "value", "tool_calls"}:  # an answer in JSON
        return None
    return [_decode_json(turn) for turn in value]


def _decode_json(value: Any) -> Any:
    """Return the list or object that a text spells out, as a cell of a CSV file does; any other value as it is."""
    if isinstance(value, str) and value.startswith(("[", "{")):
        with suppress(ValueError, RecursionError):
            return json.loads(value, strict=False)
    return value


def read_chat(record: Mapping[str, Any], turns: list[Any], where: str, first_answer: int = 0) -> Chat:
    """Return a chat whose answers are the assistant's turns from ``first_answer`` on, unless empty or of weight 0."""
    messages = [_read_message(turn, f"message {number} of {where}") for number, turn in enumerate(turns, 1)]
    system = record.get("system")
    if system and isinstance(system, str) and messages[0]["role"] != "system":
        messages.insert(0, {"role": "system", "content": system})
        first_answer += 1

    answers = [index for index, message in enumerate(messages) if index >= first_answer and _is_answer(message)]
    options = _decode_json(record.get("chat_template_kwargs")) or {}
    if not isinstance(options, dict):
        raise _bad_answer(f"the chat_template_kwargs of {where} are no object")
    variables = {"tools": _read_tools(record, where) or None, **_without_nulls(options)}
    return Chat(where=where, messages=messages, answers=answers, variables=variables)


def _is_answer(message: Message) -> bool:
    is_filled = message["content"].strip() or message.get("tool_calls")
    weight = message.get("weight", message.get("loss_weight", 1))
    return bool(message["role"] == ASSISTANT and is_filled and weight)


def _read_tools(record: Mapping[str, Any], where: str) -> list[dict[str, Any]]:
    """Return a record's ``tools``, or the ``functions`` of OpenAI's older files as such."""
    name = "tools" if record.get("tools") else "functions"
    tools = _list_objects(record.get(name), f"the {name} of {where}")
    return tools if name == "tools" else [{"type": "function", "function": function} for function in tools]


def _list_objects(value: Any, what: str) -> list[dict[str, Any]]:
    """Return the objects in a list, or a single one as a list; each may be spelled out as JSON."""
    value = _decode_json(value) or []
    objects = [_decode_json(entry) for entry in (value if isinstance(value, list) else [value])]
    if not all(isinstance(entry, dict) for entry in objects):
        raise _bad_answer(f"{what} are not a list of objects")
    return objects


def _read_message(turn: Any, where: str) -> Message:
    message = _without_nulls(turn) if isinstance(turn, dict) else {}
    speaker = message["role"] if "role" in message else message.pop("from", None)
    if "content" not in message and "value" in message:
        message["content"] = message.pop("value")
    if not isinstance(speaker, str) or not message.keys() & {"content", "tool_calls", FUNCTION_CALL}:
        raise _bad_answer(f"{where} lacks its role or its content; expected role and content, or from and value")
    message["role"] = ROLES.get(speaker.lower(), speaker)

    calls = message.pop("tool_calls", None) or message.pop(FUNCTION_CALL, None)
    if speaker == FUNCTION_CALL and not calls:
        calls = message.pop("content", None)
    if calls := _list_objects(calls, f"the tool calls in {where}"):
        message["tool_calls"] = [_read_call(call, where) for call in calls]

    content = message.get("content", "")
    parts = content if isinstance(content, list) else [content]
    return message | {"content": "".join(_read_part(part, where) for part in parts)}


def _read_part(part: Any, where: str) -> str:
    if isinstance(part, dict):
        if (kind := part.get("type", "text")) not in TEXT_PARTS:
            raise _bad_answer(f"the content of {where} has a part of the type {kind!r:.40}; expected only text")
        part = part.get("text", part.get("value"))
    if not isinstance(part, str):
        raise _bad_answer(f"the content of {where} is not text")
    return part


def _read_call(call: dict[str, Any], where: str) -> dict[str, Any]:
    """Return a tool call as templates take it. OpenAI spells out its arguments, which a template would quote again."""
    if "function" not in call:
        call = {"type": "function", "function": call}
    function = call["function"]
    if not isinstance(function, dict) or not isinstance(function.get("name"), str):
        raise _bad_answer(f"a tool call in {where} has no name of a function")
    return call | {"function": function | {"arguments": _decode_json(function.get("arguments")) or {}}}


def drop_filled_fields(value: Any) -> Any:
    """Return a cell of a table without the null fields, at any depth, that Arrow has added for other rows."""
    if isinstance(value, dict):
        return {name: drop_filled_fields(field) for name, field in _without_nulls(value).items()}
    if isinstance(value, list):
        return [drop_filled_fields(entry) for entry in value]
    return value


def _without_nulls(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _bad_answer(line: str) -> ConfigError:
    return ConfigError(line, code="wrong_type", key=LOSS_KEY)
