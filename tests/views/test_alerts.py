import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from workbench.dashboard.alerts import notify
from workbench.views.status.alerts import DEAD_S, FREE_BYTES_MIN, OPT_STATE_S, STALLED_S, Alert, AlertTracker

FINE = {"state": "running", "connected": True, "healed": True, "loss": 2.0, "number": 1}


def status(time_s: float, merges: int, *learners: dict[str, Any], **more: Any) -> dict[str, Any]:
    entries = [{**FINE, "learner": m, **learner} for m, learner in enumerate(learners)]
    return {"elapsed_s": time_s, "began_s": 1.0, "phase": "running", "merges": merges, "learners": entries, **more}


def test_alerts_name_what_lasts_and_nothing_else() -> None:
    alerts = AlertTracker()
    assert not alerts.on_status(status(5.0, 1, {}, {"state": "failed"}, val_loss=2.0))
    late = status(5.0 + DEAD_S, 2, {}, {"state": "failed"}, val_loss=2.1)
    assert alerts.on_status(late) == [Alert("dead", 1, "L1 is failed")]
    nan = {"loss": float("nan")}
    starved = {"starved": {"cause": "pull_limit", "remedy": "overlap = 7", "rounds": 24}}
    raised = alerts.on_status(
        status(7.0 + DEAD_S + STALLED_S, 2, nan, {**nan, **starved}), why="skipped round 9", free=1
    )
    assert [alert.kind for alert in raised] == ["stalled", "diverging", "starved", "disk"]
    assert "skipped round 9" in raised[0].text and "try overlap = 7" in raised[2].text
    assert [alert.kind for alert in alerts.on_status(status(99.0, 3, {}, val_loss=9.0), free=FREE_BYTES_MIN)] == [
        "diverging"
    ]
    assert not alerts.on_status(status(100.0, 4, {}, val_loss=2.0))


@pytest.mark.parametrize(("later_loss", "kinds"), [(-2.5, []), (-1.9, []), (-1.0, ["diverging"]), (2.0, ["diverging"])])
def test_a_negative_loss_that_rises_is_an_alert(later_loss: float, kinds: list[str]) -> None:
    alerts = AlertTracker()
    assert not alerts.on_status(status(5.0, 1, {}, val_loss=-2.0))
    assert [alert.kind for alert in alerts.on_status(status(6.0, 2, {}, val_loss=later_loss))] == kinds


def test_a_loss_of_nan_is_compared_only_with_a_loss_that_was_seen() -> None:
    tracker = AlertTracker()
    (first,) = tracker.on_status(status(5.0, 1, {}, val_loss=float("nan")))
    assert first.kind == "diverging" and "inf" not in first.text
    assert not tracker.on_status(status(6.0, 2, {}, val_loss=2.0))
    (later,) = tracker.on_status(status(7.0, 3, {}, val_loss=float("nan")))
    assert later.kind == "diverging" and "2.000" in later.text


@pytest.mark.parametrize(("merges", "names_a_time"), [(0, False), (1, True)])
def test_a_stalled_run_names_the_time_of_a_merge_only_if_it_had_one(merges: int, names_a_time: bool) -> None:
    tracker = AlertTracker()
    assert not tracker.on_status(status(5.0, merges, {}))
    (alert,) = tracker.on_status(status(5.0 + STALLED_S, merges, {}))
    assert alert.kind == "stalled"
    assert ("4 s" in alert.text) == names_a_time


def test_a_mirror_that_is_far_behind_is_an_alert_and_one_failed_request_is_not() -> None:
    raised = [
        [alert.kind for alert in AlertTracker().on_status(status(5.0, 1, {}, mirror={"lag_s": lag_s, "error": error}))]
        for lag_s, error in ((4.0, ""), (4.0, "down"), (40.0, ""), (40.0, "down"))
    ]
    assert raised == [[], [], ["mirror"], ["mirror"]]


def kinds(tracker: AlertTracker, *arguments: Any, **more: Any) -> list[str]:
    return [alert.kind for alert in tracker.on_status(status(*arguments, **more))]


def test_a_full_disk_is_an_alert_at_once_also_after_a_warning() -> None:
    tracker = AlertTracker()
    assert [alert.kind for alert in tracker.on_status(status(4.0, 1, {}), free=1)] == ["disk"]
    assert kinds(tracker, 5.0, 1, {}, phase="storage_full", storage_full="no room") == ["full"]


def test_a_run_that_waits_for_its_learners_to_return_is_stalled_but_one_that_starts_is_not() -> None:
    tracker = AlertTracker()
    assert kinds(tracker, 5.0, 7, {}, phase="starting") == kinds(tracker, 500.0, 7, {}, phase="starting") == []
    assert kinds(tracker, 501.0, 8, {}) == []
    assert kinds(tracker, 501.0 + STALLED_S, 8, {}, phase="starting") == ["stalled"]
    assert kinds(tracker, 600.0, 8, {}, phase="ending") == []


@pytest.mark.parametrize(
    ("checkpoint", "mirrored_age_s", "expected"),
    [
        ({"unprotected_s": 260.0}, 260.0, []),
        ({"unprotected_s": 261.0}, 0.0, ["checkpoint"]),
        ({"unprotected_s": 1e6, "due_s": None}, 1e6, []),
        ({"failed": "checkpoint 2 failed"}, 0.0, ["checkpoint"]),
        ({}, 261.0, ["checkpoint"]),
        ({}, None, ["checkpoint"]),
    ],
)
def test_an_old_checkpoint_is_an_alert(checkpoint: dict[str, Any], mirrored_age_s: Any, expected: list[str]) -> None:
    checkpoint = {"unprotected_s": 1.0, "due_s": 100.0, "failed": "", **checkpoint}
    mirror = {"lag_s": 1.0, "error": "", "checkpoint_age_s": mirrored_age_s}
    assert kinds(AlertTracker(), 1000.0, 1, {}, checkpoint=checkpoint, mirror=mirror) == expected


def test_an_alert_is_sent_to_a_command_or_a_webhook(tmp_path: Path) -> None:
    alert = Alert("dead", 1, "L1 is down")
    got = list[Any]()
    notify(f"sh -c 'printf %s \"$0\" > {tmp_path}/said'", "runs/a", alert)
    assert (tmp_path / "said").read_text() == "runs/a: L1 is down"

    class Hook(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            got.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

        def log_message(self, format: str, *args: Any) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Hook) as server:
        thread = threading.Thread(target=server.handle_request)
        thread.start()
        notify(f"http://127.0.0.1:{server.server_port}/hook", "runs/a", alert)
        thread.join()
    assert got == [{"run": "runs/a", "kind": "dead", "learner": 1, "text": "L1 is down"}]


def test_a_joiner_without_an_opt_state_is_an_alert_for_a_while() -> None:
    learners = {"fresh_opt_state_at_s": None}, {"fresh_opt_state_at_s": 4.0}
    assert [alert[:2] for alert in AlertTracker().on_status(status(5.0, 1, *learners))] == [("opt_state", 1)]
    assert not AlertTracker().on_status(status(5.0 + OPT_STATE_S, 1, *learners))
