"""UPDATEs of an all-gather with real gradients: bytes, faults, live changes, replays and what-ifs."""

import json

import pytest

import workbench as wb
from tests.replay.runs import SECOND, config_of, live, replayed, tape_of
from tests.replay.traffic import count_traffic
from workbench.algorithms.digest import digest
from workbench.cli.main import main
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.protocol.syncer import updates as syncer_updates
from workbench.replay.machines import rerun_machines
from workbench.training.learner.decoder import UpdateDecoder
from workbench.virtual.jax_backend import JaxBackend

FAULTS = (
    Fault("cut_down", SECOND // 2, learner=2, for_ns=SECOND),
    Fault("kill", 2 * SECOND, learner=1, for_ns=SECOND // 2),
    Fault("kill_syncer", 4 * SECOND, for_ns=SECOND // 3),
)


def config_with(method, corpus_path, **keys):
    return config_of(corpus_path).set(method=method).set(keys)


def of_kind(records, kind):
    return [record for record in records if record.kind == kind]


def later_updates(records):
    """Return the records of the UPDATEs after the first weights."""
    return [record for record in of_kind(records, Kind.UPDATE_SENT) if record.version]


@pytest.fixture
def decoded(monkeypatch):
    """Fragment, version and digest of the merges that learners repeat, as real ones do; none may fail."""
    versions = []
    updated = UpdateDecoder.decode_update

    def noted(decoder, p, base, payload, version):
        try:
            incoming = updated(decoder, p, base, payload, version)
        except ValueError as error:
            pytest.fail(str(error))
        versions.append((p, version, digest(incoming.theta)))
        return incoming

    monkeypatch.setattr(JaxBackend, "repeats_merges", True)
    monkeypatch.setattr(UpdateDecoder, "decode_update", noted)
    return versions


def test_learners_get_the_syncers_bits_under_faults_and_the_run_replays(corpus_path, tmp_path, decoded):
    rounds = 20
    config = config_with("sparseloco", corpus_path, rounds=rounds, quorum=2)
    run = live(
        config, FAULTS, [(1.6, {"inner.learning_rate": 0.003})], tmp_path, wanted=[3.2], losses=[(6.0, 0.2, True)]
    )
    merged = {(r.fragment, r.version, r.digest) for r in of_kind(run.records, Kind.MERGED)}
    assert len(decoded) > 2 * rounds and set(decoded) <= merged
    sent = later_updates(run.records)
    assert len({r.incarnation for r in sent if r.detail}) == 3 and any(r.epoch and r.detail for r in sent)
    assert any(not r.detail for r in sent)
    report = replayed(run)
    assert report.bit_exact and report.final_digest == run.digest, report.first_difference


def test_live_changes_switch_between_contributions_and_whole_fragments(corpus_path, decoded):
    changes = [(1.0, {"merge": "mean", "outer_learning_rate": 0.5, "codec": "two_bit"}), (2.0, {"outer": "nesterov"})]
    deaf = Fault("cut_down", int(1.2 * SECOND), learner=2, for_ns=2 * SECOND)
    config = config_with("sparseloco", corpus_path, rounds=14, quorum=2, grace="none")
    run = live(config, [deaf], [*changes, (2.8, {"outer": "sgd"})])
    merges = {r.version: r for r in of_kind(run.records, Kind.MERGED)}
    with_momentum = {version for version, r in merges.items() if r.detail["outer"] == "nesterov"}
    assert with_momentum == {version for version, r in merges.items() if "gathered_bytes" not in r.detail} != set()
    assert {version for _, version, _ in decoded} == merges.keys() - with_momentum
    assert {merges[version].reason for _, version, _ in decoded} == {"nonzero_mean", "mean"}
    assert replayed(run).bit_exact


def test_a_custom_merge_rule_and_outer_momentum_send_whole_fragments(corpus_path, tmp_path):
    def first(v, w, state):
        return v[0]

    custom = wb.train_virtual(config_with("sparseloco", corpus_path, rounds=2), tmp_path / "run", merge=first)
    with_momentum = live(config_with("sparseloco", corpus_path, rounds=2, outer="nesterov"))
    for records in (custom.tape.wb.records(), with_momentum.records):
        assert {len(r.detail) for r in later_updates(records)} == {0}


def test_whole_fragments_give_the_same_weights(corpus_path, monkeypatch):
    config = config_with("sparseloco", corpus_path, rounds=4)
    gathered = live(config)
    monkeypatch.setattr(syncer_updates, "is_all_gather", lambda state: False)
    whole = live(config)
    assert whole.digest == gathered.digest
    assert all(r.detail for r in later_updates(gathered.records))
    assert not any(r.detail for r in later_updates(whole.records))


@pytest.fixture(scope="module")
def healthy(corpus_path, tmp_path_factory):
    run = live(config_with("sparseloco", corpus_path, rounds=6))
    folder = tmp_path_factory.mktemp("healthy") / "run"
    return run, tape_of(run, folder), folder


def test_a_learner_downloads_what_the_topology_counts_and_a_fixed_head(healthy):
    records = healthy[0].records
    (counted,) = {sent[0] for r in of_kind(records, Kind.MERGED) for sent in r.detail["link_bytes"]}
    assert [r.detail["bytes"] - counted for r in later_updates(records)] == [24 + 12 + 512 + 3 * 40] * 3 * 6


def test_inspect_shows_the_bytes_up_and_down(healthy, capsys):
    run, _, folder = healthy
    up, down = count_traffic(run.records, run.program.fragmentation.sizes)
    assert main(["inspect", str(folder), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["exchanges"]["payload_bytes"] == {"up": up, "down": down}
    assert main(["inspect", str(folder)]) == 0
    assert f"{up / 1e6:.2f} MB up, {down / 1e6:.2f} MB down" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("change", "keeps_schedule"),
    [({"merge": "mean", "outer_learning_rate": 0.3}, True), ({"outer": "nesterov"}, False)],
)
def test_a_what_if_has_the_weights_and_the_bytes_of_such_a_run(change, keeps_schedule, healthy, tmp_path):
    parent, tape, _ = healthy
    answer = wb.what_if(tape, out=tmp_path / "child", **change)
    trained = live(parent.config.set(change))
    assert (answer.kind == "arithmetic") == keeps_schedule
    assert answer.tape.wb.payload_bytes() == count_traffic(trained.records, parent.program.fragmentation.sizes)
    assert wb.replay(answer.tape).verify().final_digest == trained.digest
    assert rerun_machines(answer.tape).equal
