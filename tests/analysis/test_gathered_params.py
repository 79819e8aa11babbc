"""The bytes of data parallel over hosts."""

import pytest

from tests.analysis.runs import began, ended, rec, step
from workbench.analysis.metrics.exchanges import bytes_sent
from workbench.analysis.tables import tables_of_records
from workbench.config import RunConfig
from workbench.protocol.records import Kind, process_of


@pytest.mark.parametrize(("mesh", "copies"), [("", 2), ("data=2", 3)])
def test_hosts_on_cpus_also_send_their_shards_of_the_params(mesh, copies):
    fingerprint = {"device_kind": "cpu", "mesh": mesh}
    join = rec(Kind.LEARNER_JOINED, 0, peer=process_of(0), value=1, detail={"fingerprint": fingerprint})
    config = RunConfig(learners=2).set(method="data_parallel")
    tables = tables_of_records([began(0), join, step(0, 0, 1), ended(2)], config)
    assert bytes_sent(tables) == copies * 4 * sum(tables.sizes)
