"""Which tokens of a corpus are scored: those of its answers, in each layout that people store."""

import csv
import io
import json
import shutil
from pathlib import Path

import pyarrow as pa
import pytest

from tests.datasets.answer_corpora import (
    CHATML,
    MARKED_CHATML,
    TURN,
    chat,
    lines,
    marked_tokens,
)
from tests.datasets.corpora import opened, parquet, tokens_in, write
from tests.datasets.word_corpora import BOS, EOS, published_model, texts, word_ids
from workbench.config import ConfigError, from_toml, load, to_toml
from workbench.datasets import check_text, open_text, token_cache
from workbench.datasets.answer_encoding import AnswerEncoder
from workbench.datasets.answers import read_chat
from workbench.datasets.chat_templates import ChatTemplate
from workbench.datasets.discovery import find_corpus
from workbench.datasets.documents import READERS
from workbench.datasets.encoding import TokenEncoder
from workbench.datasets.leaks import find_leak
from workbench.datasets.padding import padding_note
from workbench.datasets.records import FieldChoice

SAMPLE = Path(__file__).parents[1] / "released" / "formats" / "token-cache-2"
ROWS = 8
WORDS = (
    "<s>{% for m in messages %} {{ 'w3' if m.role == 'user' else 'w4' }} {{ m.content }} {{ eos_token }}{% endfor %}"
    "{% if add_generation_prompt %} w4{% endif %}"
)
MESSAGES = chat("w10 w11", "w12", "w13", "w14 w15")
CHAT_IDS = [BOS, 3, 10, 11, EOS, 4, 12, EOS, 3, 13, EOS, 4, 14, 15, EOS]
BOTH_TURNS = [0, 0, 0, 0, 0, 0, 1, 1, 0, 0, 0, 0, 1, 1, 1]
LAST_TURN = [0] * 12 + [1, 1, 1]
SHAREGPT = [{"from": {"user": "human", "assistant": "gpt"}[m["role"]], "value": m["content"]} for m in MESSAGES]
PARTS = [message | {"content": [{"type": "text", "text": message["content"]}]} for message in MESSAGES]
COLUMNS = {field: [message[field] for message in MESSAGES] for field in ("role", "content")}
IDS = [9, 8, 7, 6]
RECORDS = {
    "labels": ({"input_ids": IDS, "labels": [-100, -100, 7, 6]}, IDS, [0, 0, 1, 1]),
    "padded labels": (
        {"input_ids": [0, *IDS], "labels": [-100, -100, 8, -100, 6], "attention_mask": [0, 1, 1, 1, 1]},
        IDS,
        [0, 1, 0, 1],
    ),
    "labels beside text": ({"text": "w3", "input_ids": IDS, "labels": [-100, 8, 7, 6]}, IDS, [0, 1, 1, 1]),
    "masks of TRL": (
        {"input_ids": IDS, "completion_mask": [0, 1, 1, 1], "assistant_masks": [1, 1, 0, 1]},
        IDS,
        [0, 1, 0, 1],
    ),
    "completion": ({"prompt": "w9 w8", "completion": " w7"}, [BOS, 9, 8, 7, EOS], [0, 0, 0, 1, 1]),
    "token across both": ({"prompt": "w9 w8", "completion": "0 </s>"}, [BOS, 9, 80, EOS], [0, 0, 1, 1]),
    "messages": ({"messages": MESSAGES}, CHAT_IDS, BOTH_TURNS),
    "messages beside others": ({"prompt": "w10", "text": "w3", "messages": MESSAGES}, CHAT_IDS, BOTH_TURNS),
    "ShareGPT": ({"conversations": SHAREGPT}, CHAT_IDS, BOTH_TURNS),
    "content in parts": ({"messages": PARTS}, CHAT_IDS, BOTH_TURNS),
    "columns": ({"conversation": COLUMNS}, CHAT_IDS, BOTH_TURNS),
    "weights": ({"messages": [MESSAGES[0], MESSAGES[1] | {"weight": 0}, *MESSAGES[2:]]}, CHAT_IDS, LAST_TURN),
    "conversational completion": ({"prompt": MESSAGES[:3], "completion": MESSAGES[3:]}, CHAT_IDS, LAST_TURN),
    "text after messages": ({"prompt": MESSAGES[:3], "completion": "w14 w15"}, CHAT_IDS, LAST_TURN),
    "other names of roles": (
        {"messages": [message | {"role": role} for message, role in zip(MESSAGES, ["Human", "AI"] * 2, strict=True)]},
        CHAT_IDS,
        BOTH_TURNS,
    ),
    "Alpaca": (
        {"instruction": "w10", "input": "w11", "output": "w12", "text": "w3 w10 w11 w12"},
        CHAT_IDS[:8],
        BOTH_TURNS[:8],
    ),
    "Dolly": ({"instruction": "w10 w11", "context": "", "response": "w12"}, CHAT_IDS[:8], BOTH_TURNS[:8]),
    "history": ({"instruction": "w13", "output": "w14 w15", "history": [["w10 w11", "w12"]]}, CHAT_IDS, BOTH_TURNS),
}


def arrow(records):
    table = pa.Table.from_pylist(records)
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return sink.getvalue().to_pybytes()


def write_model(folder):
    files = published_model()
    settings = json.loads(files["tokenizer_config.json"]) | {"chat_template": WORDS}
    return write(folder, files | {"tokenizer_config.json": json.dumps(settings).encode()})


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"))


def config_of(folder, files, model, **data):
    return load(model=model, data={"path": write(folder, files), **data}).set({"model.seq_len": 8})


@pytest.mark.parametrize("name", RECORDS)
def test_each_layout_scores_its_answer_in_each_format(name, tmp_path, model):
    record, ids, is_scored = RECORDS[name]
    for suffix, encode in {"jsonl": lines, "parquet": parquet, "arrow": arrow}.items():
        config = config_of(tmp_path / suffix, {f"a.{suffix}": encode([record] * ROWS)}, model)
        corpus = open_text(config.data)
        assert marked_tokens(corpus) == (ids * ROWS, is_scored * ROWS)
        assert sum(row["scored"] for row in corpus.manifest) == sum(is_scored) * ROWS
        assert corpus.train.largest_ids.tolist() == [max(ids)]


def test_a_csv_file_may_spell_out_its_chats(tmp_path, model):
    table = io.StringIO()
    csv.writer(table).writerows([["messages"], *[[json.dumps(MESSAGES)]] * ROWS])
    corpus = open_text(config_of(tmp_path, {"a.csv": table.getvalue().encode()}, model).data)
    assert marked_tokens(corpus) == (CHAT_IDS * ROWS, BOTH_TURNS * ROWS)


def test_bytes_and_text_beside_answers(tmp_path):
    records = [{"prompt": "ä=", "completion": "é"}, {"text": "ab"}] * ROWS
    corpus = opened(write(tmp_path, {"a.jsonl": lines(records)}))
    assert not corpus.tokenized
    assert marked_tokens(corpus) == (list("ä=é\n\nab\n\n".encode()) * ROWS, ([0] * 3 + [1] * 8) * ROWS)


@pytest.mark.parametrize(
    ("record", "prompt", "answer"),
    [
        ({"instruction": "Add.", "input": "1 1", "output": "2"}, "Add.\n\n1 1\n\n", "2"),
        ({"instruction": "Add.", "output": "2", "text": "Q: Add. A: 2"}, "Q: Add. A: ", "2"),
        ({"prompt": None, "completion": "2"}, "", "2"),
        ({"prompt": "Go.", "completion": '[{"from": "Rome"}]'}, "Go.", '[{"from": "Rome"}]'),
    ],
    ids=["instruction", "instruction with its text", "no prompt", "answer in JSON"],
)
def test_answers_without_a_chat_template(record, prompt, answer, tmp_path):
    corpus = opened(write(tmp_path, {"a.json": json.dumps([record] * ROWS).encode()}))
    is_scored = [0] * len(prompt) + [1] * (len(answer) + 2)
    assert marked_tokens(corpus) == (list(f"{prompt}{answer}\n\n".encode()) * ROWS, is_scored * ROWS)


@pytest.mark.parametrize(
    "empty",
    [
        {"prompt": "w9", "completion": " "},
        {"prompt": "w9", "completion": None},
        {"instruction": "w9", "output": ""},
        {"messages": chat("w9", "")},
        {"messages": chat("w9")},
    ],
)
def test_an_empty_answer_is_not_learnt_but_counted(empty, tmp_path, model):
    rows = [empty, {"prompt": "", "completion": ""}, {"text": "w5"}, *[RECORDS["completion"][0]] * ROWS, empty]
    data = config_of(tmp_path, {"a.jsonl": lines(rows)}, model).data
    corpus = open_text(data)
    assert sum(row["scored"] for row in corpus.manifest) == 3 + 2 * ROWS
    assert len(corpus.notes) == 2
    encoder = AnswerEncoder(TokenEncoder(data, None), data, None)
    odd_rows = token_cache.read_odd_rows(find_corpus(data).files, encoder, FieldChoice.of(data))
    assert odd_rows == {"a.jsonl": (2, "line 1", 1)}


@pytest.mark.parametrize("record", [{"text": "<s> w9"}, {"prompt": "<s> w9", "completion": " </s>"}])
def test_a_document_that_spells_out_bos_has_one(record, tmp_path, model):
    corpus = open_text(config_of(tmp_path, {"a.jsonl": lines([record] * ROWS)}, model).data)
    assert marked_tokens(corpus)[0] == [BOS, 9, EOS] * ROWS


@pytest.mark.parametrize("name", ["labels", "completion", "messages"])
def test_all_tokens_are_scored_on_request(name, tmp_path, model):
    record, ids, _ = RECORDS[name]
    corpus = open_text(config_of(tmp_path, {"a.jsonl": lines([record] * ROWS)}, model, loss_on="all").data)
    assert not corpus.has_prompts and tokens_in(corpus.train, corpus.heldout) == ids * ROWS


@pytest.mark.parametrize("labels", [1, IDS])
def test_a_class_or_labels_without_a_gap_leave_all_tokens_scored(labels, tmp_path, model):
    rows = lines([{"input_ids": IDS, "labels": labels}] * ROWS)
    corpus = open_text(config_of(tmp_path, {"a.jsonl": rows}, model).data)
    assert not corpus.has_prompts and tokens_in(corpus.train, corpus.heldout) == IDS * ROWS


def test_a_stored_configuration_keeps_its_loss_and_its_cached_tokens(tmp_path, model):
    config = config_of(tmp_path / "labelled", {"a.jsonl": lines([RECORDS["labels"][0]] * ROWS)}, model)
    assert from_toml(to_toml(config)) == config
    stored = from_toml(to_toml(config).replace('loss_on = "answers"\n', ""))
    assert from_toml(to_toml(stored)).data.loss_on == "all"
    corpus = open_text(stored.data)
    assert not corpus.is_marked and corpus.train.files.dtypes == ["<u2"]
    assert "loss_on" not in to_toml(load())


def test_the_frozen_sample_of_a_marked_cache_is_read(tmp_path, model, cache, monkeypatch):
    shutil.copytree(SAMPLE / "cache", cache)
    monkeypatch.delattr(token_cache, "_write_all")
    corpus = opened(SAMPLE / "pairs.jsonl", revision=2)
    assert marked_tokens(corpus) == (list(b"1+1=2\n\n") * ROWS, [0, 0, 0, 0, 1, 1, 1] * ROWS)


GOOD = RECORDS["labels"][0]
REFUSED = {
    "shifted labels": ([GOOD, GOOD, {"input_ids": IDS, "labels": [8, 7, 6, -100]}], 3, "data.loss_on"),
    "short labels": ([GOOD, {"input_ids": IDS, "labels": [-100, 8]}], 2, "data.loss_on"),
    "no label": ([{"input_ids": IDS, "labels": [-100] * 4}] * ROWS, 1, "data.loss_on"),
    "no completion": ([{"prompt": "w9", "completion": ""}] * ROWS, 1, "data.loss_on"),
    "no assistant": ([{"messages": MESSAGES[:1]}] * ROWS, 1, "data.loss_on"),
    "no content": ([{"messages": MESSAGES}, {"messages": [{"role": "user"}]}], 2, "data.loss_on"),
    "no output": ([{"instruction": "w9", "output": ""}] * ROWS, 1, "data.loss_on"),
    "output is a number": ([{"instruction": "w9", "output": 4}] * ROWS, 1, "data.loss_on"),
    "part without text": ([{"messages": chat([{"type": "text", "body": "w9"}])}], 1, "data.loss_on"),
    "bad answer": ([{"messages": MESSAGES, "label": label} for label in (True, False)], 2, "data.loss_on"),
    "chosen answer": ([{"messages": MESSAGES[:3], "chosen": "w9", "rejected": "w8"}], 1, "data.loss_on"),
    "no messages": ([{"messages": [{"speaker": "me", "text": "w9"}]}] * ROWS, 1, "data.text_field"),
    "answer after text": ([{"text": "w9", "messages": None}, {"text": None, "messages": MESSAGES}], 2, "data.loss_on"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_bad_answers_are_refused_with_file_and_row(name, tmp_path, model):
    records, row, key = REFUSED[name]
    for file, content in {"a.jsonl": lines(records), "a.parquet": parquet(records)}.items():
        with pytest.raises(ConfigError, match=rf"{file}: .*(line|row) {row}\b") as refusal:
            open_text(config_of(tmp_path / file[2:], {file: content}, model).data)
        assert refusal.value.key == key


def test_a_validation_set_without_an_answer_is_refused(tmp_path, model):
    rows = [GOOD] * 40 + [{"input_ids": IDS, "labels": [-100] * 4}] * 40
    config = config_of(tmp_path, {"a.jsonl": lines(rows)}, model)
    with pytest.raises(ConfigError) as refusal:
        check_text(open_text(config.data), config)
    assert refusal.value.key == "eval_batches"


def test_unscored_runs_of_one_id_are_no_padding(tmp_path):
    rows = [{"input_ids": [5, 6, *[0] * 30], "labels": [5, 6, *[-100] * 30]}] * 40
    assert padding_note(opened(write(tmp_path, {"a.jsonl": lines(rows)})).train) == ""


@pytest.mark.parametrize("copies", [0, 10])
def test_a_repeated_system_prompt_is_no_leak_but_a_repeated_exchange_is(copies, tmp_path, model):
    (system,) = texts(word_ids(1, 200, seed=1))
    records = [{"prompt": f"{system} {question}", "completion": " w5"} for question in texts(word_ids(140, 6))]
    files = {"train.jsonl": lines(records[: 100 + copies]), "val.jsonl": lines(records[100:])}
    data = config_of(tmp_path, files, model).data
    assert find_leak(open_text(data), data).share == copies / 40


THINKING = CHATML.replace(TURN, "{% if loop.last and message.role == 'assistant' %}<think></think>{% endif %}" + TURN)
MOVING_SYSTEM = (
    "{% for message in messages %}{% if message.role == 'user' %}[INST]{{ 'Be kind.' if loop.revindex <= 2 }}"
    "{{ message.content }}[/INST]{% else %}{{ message.content + eos_token }}{% endif %}{% endfor %}"
)
END_OUTSIDE = (
    "{% for message in messages %}{% if message.role == 'user' %}{{ message.content }}{% else %}"
    "{% generation %}{{ message.content }}{% endgeneration %}{% endif %}{{ eos_token }}{% endfor %}"
)


@pytest.mark.parametrize(
    ("template", "answers"),
    [
        (CHATML, ["yes<|im_end|>\n", "yes<|im_end|>\n"]),
        (MARKED_CHATML, ["yes<|im_end|>\n", "yes<|im_end|>\n"]),
        (THINKING, ["yes<|im_end|>\n", "<think></think>yes<|im_end|>\n"]),
        (MOVING_SYSTEM, ["yes</s>", "yes</s>"]),
        (END_OUTSIDE, ["yes</s>", "yes</s>"]),
    ],
    ids=["plain", "marked", "thinking", "moving system", "end outside"],
)
def test_an_answer_is_what_the_assistant_generates(template, answers):
    messages = read_chat({}, chat("yes", "yes", "yes?", "yes"), "line 1")
    text, spans = ChatTemplate({"chat_template": template, "eos_token": "</s>"}).render(messages)
    assert [text[begin:end] for begin, end in spans] == answers


@pytest.mark.parametrize("template", ["{{ raise_exception('roles must alternate') }}", "{{ messages.pop() }}", "{% if"])
def test_a_template_that_fails_is_refused(template):
    with pytest.raises(ConfigError) as refusal:
        ChatTemplate({"chat_template": template}).render(read_chat({}, MESSAGES, "line 1"))
    assert refusal.value.key == "data.tokenizer"


CALLING = (
    "{{ tools | tojson }}{% for message in messages if message.role in ('system', 'user', 'assistant') %}"
    "{{ message.content }}{% for call in message.tool_calls %}{{ call.function | tojson }}{% endfor %};{% endfor %}"
)
FUNCTION = {"name": "climb", "arguments": {"metres": 9}}
SPELLED_OUT = {"name": "climb", "arguments": '{"metres": 9}'}
CALL = {"role": "assistant", "content": None, "tool_calls": [{"type": "function", "function": SPELLED_OUT}]}


@pytest.mark.parametrize(
    "message",
    [
        CALL,
        {"role": "assistant", "function_call": SPELLED_OUT},
        {"from": "function_call", "value": json.dumps(FUNCTION)},
    ],
    ids=["OpenAI", "OpenAI's older files", "ShareGPT"],
)
def test_the_arguments_of_a_tool_call_are_not_quoted_twice(message):
    turns = [{"role": "developer", "content": "Fly."}, *chat("Up."), message]
    messages = read_chat({"functions": [{"name": "climb"}]}, turns, "line 1")
    text, ((begin, end),) = ChatTemplate({"chat_template": CALLING}).render(messages)
    assert text[:begin] == '[{"type": "function", "function": {"name": "climb"}}]Fly.;Up.;'
    assert text[begin:end] == f"{json.dumps(FUNCTION)};"
    joining = CALLING.replace("call.function | tojson", "call.function.name + call.function.arguments")
    assert ChatTemplate({"chat_template": joining}).render(messages).text.endswith('climb{"metres": 9};')


def test_a_table_adds_no_arguments_of_other_rows():
    functions = [FUNCTION, {"name": "land", "arguments": {"place": "home"}}]
    calls = [CALL | {"tool_calls": [{"function": function}]} for function in functions]
    table = io.BufferedReader(io.BytesIO(parquet([{"messages": [*chat("Go."), call]} for call in calls])))
    chats = READERS["Parquet"](table, FieldChoice("text", reads_answers=True, revision=3))
    assert [row.messages[1]["tool_calls"][0]["function"] for row in chats] == functions


@pytest.mark.parametrize(
    ("template", "record"),
    [
        (CHATML, {"messages": [*chat("Use climb."), CALL]}),
        (CHATML, {"messages": MESSAGES, "tools": [{"type": "function", "function": {"name": "climb"}}]}),
        (CALLING, {"messages": [*chat("9?"), CALL, {"role": "tool", "content": "9"}, MESSAGES[1]]}),
    ],
    ids=["call", "tool", "role"],
)
def test_a_chat_of_which_the_template_omits_a_part_is_refused(template, record):
    with pytest.raises(ConfigError, match="line 1") as refusal:
        ChatTemplate({"chat_template": template}).render(read_chat(record, record["messages"], "line 1"))
    assert refusal.value.key == "data.tokenizer"
