"""Keys are hidden in the forms in which people pass them, and ordinary arguments stay. All keys are made up."""

import json
import shlex

import pytest

from workbench.utils.keys.redactor import KeyRedactor
from workbench.utils.keys.search import TextKind

KEY = "hunter-22"
FORMS = r"""
--pwd %
--password=%
--hf-token % --max-tokens 512
--wandb_api_key %
--apiKey %
--authkey % --hf_pat % --wandb_api %
-token %
--db-pass %
--client-secret=%
HF_TOKEN=% python train.py
PGPASSWORD=% psql
--env OPENAI_API_KEY_PROD=%
++logger.wandb.key=% lr=0.1
'+db={user:ann,password:%}'
--opts user=ann,token=%,lr=3
--cfg '{"api_key": "%", "lr": 0.1}'
--cfg '{"auth":{"user":"ann","password":"%"}}'
--cfg '{"inner": "{\"token\": \"%\"}"}'
--cfg "{'secret': '%'}"
--cfg 'dict(access_token="%")'
--cfg 'api_key: %'
--cfg 'api_keys: [%]'
-H 'Authorization: Bearer %'
-H 'Authorization: Basic %'
--header 'X-Api-Key: %' --lr 3
-H 'Cookie: %'
--db postgres://ann:%@db.invalid:5432/runs
--queue redis://:%@queue.invalid
--repo https://%@git.invalid/lab/model
--data 'https://s3.invalid/a?X-Amz-Credential=%&X-Amz-Expires=60&X-Amz-Signature=%'
--data 'https://blob.invalid/a?sv=2024&sig=%'
--store 'AccountName=lab;AccountKey=%;Suffix=x'
docker login -u ann -p %
sshpass -p % ssh -p 2222 host
curl -s -u % host
wandb login %
""".strip().splitlines()
ORDINARY = """
--max-tokens 512 --max_new_tokens=1024 --tokenizer gpt2 --tokens-per-step 1048576 --token-budget 1e9
--eos-token '</s>' --pad_token '[PAD]' --bos-token-id 50256 --text-key content --sort_key=len2 --key loss
--key-dim 64 --num_key_value_heads 8 --keyword cat --monkey see --author ann --passes 3 --two-pass yes
--use_auth_token --lr 0.1 --use-auth-token True --no-auth data.txt --password-file pw.txt --api-key-env MY_VAR
--out gpt2_124M_H30_M4_lr6e-4_s0 --exp DiLoCo_M8_H100_lr4e-4_150M --wandb_run llama3_8B_lr3e-4_bs256_H100x8
--chosen_key chosen --monitor_key val/loss data.reward_fn_key=data_source --ckpt_key ema --placeholder_token cat
--T-token=0.7 --noise-token NOISE model.cond_stage_key=caption data.src_key=source save_dir_key=lambda --n_key 2048
--layer_key model.layers.0.self_attn.q_proj.weight key="params-decoder-layers_0-kernel" moe_key="Llama4MoEBlock_0"
mkdir -p out; srun -p gpu -u python -u train.py -p 0.9
--model Qwen/Qwen3-30B-A3B-Instruct-2507 --revision 607a30d783dfa663caf39e06633721c8d4cfcd7e --out {folder}
--data https://host.invalid:8080/a@b?split=train ssh://git@host.invalid/x task-specific-finetuning-run
bash -c 'HF_TOKEN=$HF_TOKEN python train.py --token "${TOKEN}"'
""".strip().splitlines()


def nested(words, depth):
    return nested(["bash", "-c", shlex.join(words)], depth - 1) if depth else words


@pytest.mark.parametrize("form", FORMS)
def test_only_the_key_is_hidden(form):
    for depth in (0, 1, 2):
        words = nested(shlex.split(form.replace("%", KEY)), depth)
        assert KeyRedactor().command(words) == [word.replace(KEY, "…") for word in words]
        assert KEY not in KeyRedactor().data(shlex.join(words), "command")


@pytest.mark.parametrize("key", ["open sesame", "it's,sesame)", 'a"b sesame', "[x]sesame", "-open-sesame", "{sesame"])
def test_all_of_an_awkward_key_is_hidden(key):
    for words in (["--pwd", key], [f"--pwd={key}"], [json.dumps({"pwd": key})], nested(["--pwd", key], 1)):
        assert "sesame" not in str(KeyRedactor().command(words))


@pytest.mark.parametrize("prefix", ["hf_", "ghp_", "sk-proj-", "github_pat_", "glpat-", "xoxb-", "AIza", "eyJ", ""])
def test_a_key_without_a_name_is_known_by_its_form(prefix):
    assert KeyRedactor().command(["-k", prefix + "0a" * 20]) == ["-k", "…"]


@pytest.mark.parametrize("key", ["aB3dE-x7QpL-9mZk2-Tt4Vw", "q7_Zk2mP9xLw4Rt-b8N_c3Vy"])
def test_a_generated_key_may_have_separators(key):
    assert KeyRedactor().command(["-k", key]) == ["-k", "…"]


@pytest.mark.parametrize("line", ORDINARY)
def test_ordinary_arguments_stay(line):
    assert KeyRedactor().command(shlex.split(line)) == shlex.split(line)


def test_source_loses_only_literals():
    source = 'API_KEY = "%"\nkey = split(key)\ntoken = ids[0]\nos.environ["HF_TOKEN"] = "%"\nmax(rows, key="loss")'
    assert KeyRedactor().text(source.replace("%", KEY), TextKind.SOURCE) == source.replace("%", "…")


def test_keys_of_the_command_and_of_variables_are_hidden_where_they_recur(monkeypatch):
    for name, value in {"GH_TOKEN_RO": "hunter-23", "TOKEN_BUDGET": "100000000", "PWD": "/srv/project"}.items():
        monkeypatch.setenv(name, value)
    text = KeyRedactor(command=["--pwd", KEY]).text(f"{KEY} hunter-23 100000000 /srv/project")
    assert text == "… … 100000000 /srv/project"


def test_tagged_keys_stay_distinct_and_keep_their_tags():
    keys = KeyRedactor(is_tagged=True)
    for form in FORMS:
        first, second = (keys.command(shlex.split(form.replace("%", key))) for key in (KEY, "hunter-23"))
        assert first != second
        assert keys.data(shlex.join(first), "command") == shlex.join(first)
