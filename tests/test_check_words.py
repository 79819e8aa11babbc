"""The wording rules of ``make check``, on small checkouts."""

import importlib
from pathlib import Path

import pytest

CI = Path(__file__).parents[1] / ".ci"


@pytest.fixture
def check_words(monkeypatch):
    monkeypatch.syspath_prepend(CI)
    return importlib.import_module("check_words")


@pytest.fixture
def check(check_words, tmp_path):
    """Return a function that adds a file to a checkout, and returns the findings in all of it."""

    def add_and_check(text, name="workbench/module.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text, encoding="utf-8")
        return list(check_words.findings(tmp_path))

    return add_and_check


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("found = 1", "filler-name"),
        ("TOLD: int", "filler-name"),
        ("def f(*, said): ...", "filler-name"),
        ("f = lambda one: 1", "filler-name"),
        ("async def _one(): ...", "filler-name"),
        ("x = [1 for one in y]", "filler-name"),
        ("self._told = 1", "filler-name"),
        ("if found := f(): ...", "filler-name"),
        ("import json as said", "filler-name"),
        ("with f() as (x, one): ...", "filler-name"),
        ("try: ...\nexcept OSError as found: ...", "filler-name"),
        ("match x:\n    case [*found]: ...", "filler-name"),
        ("match x:\n    case {**found}: ...", "filler-name"),
        ("match x:\n    case found: ...", "filler-name"),
        ("def write_snapshot(): ...", "retired-word"),
        ("class HTTPKeeper: ...", "retired-word"),
        ("STRUCK_AT = 1", "retired-word"),
        ("self.heldout2 = 1", "retired-word"),
        ("x = a if b else c if d else e", "nested-conditional"),
        ("x = a if b else c if d else e if f else g", "nested-conditional"),
        ("x = f'{a if b else c}' if d else e", "nested-conditional"),
        ("x = (1,  2)  # fmt: skip", "formatter-off"),
        ("x = 1  # noqa: E501 # fmt:skip", "formatter-off"),
        ("# fmt: off\nx = 1", "formatter-off"),
        ("x = bool(self.config.script.command)", "script-read"),
        ("x = script.command or script.command", "script-read"),
        ("x = values['script.command']", "script-read"),
        ("x = values.get('script.command', ())", "script-read"),
        ('"""What a learner knows."""', "riddle"),
        ('x = 1\n"""See section 4."""', "outside-citation"),
    ],
)
def test_bad_wording_gets_its_finding_code(check, text, code):
    assert [finding.code for finding in check(text)] == [code]


@pytest.mark.parametrize(
    "text",
    [
        "one_step = not_found = someone = 1",
        "bookkeeper = strikethrough = 1",
        "x = repository.expire_snapshots(found=library.one)",
        "from library import take_snapshot",
        "def resume(snapshot, checkpoint_every): ...",
        "x = {'found': 'struck'}  # one snapshot",
        "x = (a if b else c), (d if e else f)",
        "x = '# fmt: skip'",
        "x = ConfigError(arguments.command, key='script.command')",
        '"""The weight of arXiv 2604.21428, Section 3.2."""',
    ],
)
def test_good_wording_has_no_findings(check, text):
    assert check(text) == []


def test_retired_word_is_reported_once_at_its_first_line_with_its_replacement(check):
    (finding,) = check("def f():\n    last_snapshot = 1\nlast_snapshot = 2\n", "tests/test_x.py")
    assert (finding.path, finding.line) == ("tests/test_x.py", 2)
    assert "'checkpoint'" in finding.message


@pytest.mark.parametrize("name", ["workbench/config/a.py", "workbench/training/script/a.py", "tests/test_a.py"])
def test_owners_of_the_script_may_read_its_command(check, name):
    assert check("x = config.script.command", name) == []


def test_file_name_is_checked(check):
    assert [finding.code for finding in check("", "workbench/retelling.py")] == ["retired-word"]


def test_kept_filler_is_accepted_only_in_its_file(check):
    assert check("said = 1", "workbench/analysis/merge_reasons.py") == []
    assert [finding.path for finding in check("said = 1")] == ["workbench/module.py"]


def test_ten_class_names_may_repeat_in_the_package(check):
    classes = [f"class Name{number}: ...\n" for number in range(11)]
    check("".join(classes), "workbench/a.py")
    check("".join(classes), "tests/test_a.py")
    assert check("".join(classes[:10]), "workbench/b.py") == []
    assert [finding.code for finding in check(classes[10], "workbench/c.py")] == ["repeated-class-name"] * 11


def test_exit_code_and_place(check_words, check, tmp_path, capsys):
    check("x = 1")
    assert (check_words.main(tmp_path), capsys.readouterr().out) == (0, "")
    check("x = 1\nfound = 2")
    assert check_words.main(tmp_path) == 1
    assert capsys.readouterr().out.startswith("workbench/module.py:2: ")
