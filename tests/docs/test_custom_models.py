"""The examples of docs/extend/custom-models.md train from notebook cells, and replay without them."""

from tests.docs.blocks import ROOT, blocks

PAGE = ROOT / "docs" / "extend" / "custom-models.md"


def test_the_check_against_a_plain_loop_holds_as_it_is_written(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    first, *others = (block.text for block in blocks(PAGE))
    (check,) = (text for text in others if "def net_from_key_0" in text)
    script = tmp_path / "check.py"  # a run stores the source of its model
    script.write_text("\n".join([first, "import optax, workbench as wb", check]), encoding="utf-8")
    names = {}
    exec(compile(script.read_text(encoding="utf-8"), str(script), "exec"), names)
    assert names["n"] == 10
