"""Redaction hides paths, URLs and keys in a shared text, and leaves the rest."""

import pytest

from workbench.views.markup import html
from workbench.views.sharing.redaction import Redactor


@pytest.mark.parametrize(
    ("text", "shared"),
    [
        ("/data/c4/train-*.json.gz:/dumps/val.jsonl", "…/val.jsonl"),
        ("see ~/runs/first, ../other/run and (/mnt/x/y.txt)", "see …/first, …/run and (…/y.txt)"),
        ("in /home/alice and /Users/bob/", "in … and …"),
        ("/srv/My Data (old)/text.txt", "…/text.txt"),
        ("trace=/srv/traces/a.csv", "trace=…/a.csv"),
        ("mirror s3://id:hunter2@lab-bucket/run.", "mirror s3://…."),
        ("http://localhost:5006/?token=abc&page=live", "http://…"),
        ("file:///mnt/backup/my%20run", "file://…"),
        ("api_key='a b', HF_TOKEN=abc; password: hunter2", "api_key=…, HF_TOKEN=…; password: …"),
        ("Bearer abc.def", "Bearer …"),
        ("hf_abcdefghijklmnopqrstuvwx and AKIAIOSFODNN7EXAMPLE", "… and …"),
        ("use Zq3xK9-fTm2Lw8Rv_bN4cYd7HsP1uEjA", "use …"),
        ("from-the-environment, given-by-the-server", "…, …"),
        ('agree(trim=0.25, mode="soft", pw="Open (sesame)")@3f2a90bc12345678', 'agree(trim=0.25, mode="soft", pw=…)'),
        ('agree(secret="plain")@3f2a90bc12345678', "agree(secret=…)"),
        ('merge = agree(pw="Open (ses…', "merge = agree(pw=…"),
    ],
)
def test_paths_urls_and_keys_are_hidden(monkeypatch, text, shared):
    monkeypatch.setenv("WANDB_API_KEY", "from-the-environment")
    assert Redactor(["/srv/My Data (old)/text.txt"], ["given-by-the-server"]).text(text) == shared


@pytest.mark.parametrize(
    "text",
    [
        "2.230 nats/byte, 3 / 4, 11/12/13 steps (median/p95/max), 5 %/s, [1/s]",
        "hf:meta-llama/Meta-Llama-3-8B-Instruct",
        "merge-agree_seed-2_5afeb47016a60681",
        "tokens: 1e6, until.tokens = 40, data.eos_token = </s>, monkey = 3",
        "</script><img src=x onerror=alert(1)>",
        "FailedPreconditionError in MyLongAndCarefulExperiment",
    ],
)
def test_other_texts_stay(text):
    assert Redactor().text(text) == text


def test_markup_is_redacted_in_texts_and_tooltips_and_stays_escaped():
    text, redacted = "<b> '/srv/a&b/c.txt'", "<b> '…/c.txt'"
    markup = html(t'<p class="a/b" title="{text}">{text}</p>')
    assert Redactor().markup(markup) == html(t'<p class="a/b" title="{redacted}">{redacted}</p>')


def test_data_keep_their_numbers():
    data = {"changes": [{"t": 1.5, "name": "trace = /srv/a/b.csv"}], "span": (0, None)}
    assert Redactor().data(data) == {"changes": [{"t": 1.5, "name": "trace = …/b.csv"}], "span": [0, None]}
