"""Failure logs that pandas has written."""

import pandas as pd
import pytest

import workbench as wb

FAILURES = pd.DataFrame({"node": ["a", "b"], "start": [0.0, 7200.0], "end": [60.0, 7320.0]})


def read_spans(path):
    log = wb.read_failures(path, nodes=4, days=1, unit="s")
    return log.node.tolist(), log.start_s.tolist(), log.end_s.tolist()


@pytest.mark.parametrize("index", [["node"], ["end"], ["node", "start"]])
def test_the_index_of_a_parquet_file_is_read(tmp_path, index):
    FAILURES.set_index(index).to_parquet(tmp_path / "log.parquet")
    assert read_spans(tmp_path / "log.parquet") == tuple(FAILURES.to_dict("list").values())


@pytest.mark.parametrize("name", ["ended", "finished_at", "repaired_at"])
def test_other_names_of_the_end_are_read(tmp_path, name):
    FAILURES.rename(columns={"end": name}).to_csv(tmp_path / "log.csv")
    assert read_spans(tmp_path / "log.csv") == tuple(FAILURES.to_dict("list").values())
